"""How many cases the machine's CPUs, memory and limit on open files allow. Python 2.7 and 3."""
import os
import re
import resource
import sys

PER_CORE = 24
MOST = 128          # the grader has a thread for each case
CASE_MIB = 384      # a few Java servers
CASE_FILES = 9      # descriptors that the grader holds for a running case, with some to spare
SPARE_FILES = 16    # for starting a process, reading /proc and writing reports
CGROUPS = "/sys/fs/cgroup"


def read(path):     # type: (str) -> str
    try:
        with open(path) as source:
            return source.read()
    except EnvironmentError:
        return ""


def cgroup_limits(controller, *names):      # type: (str, str) -> list[list[int]]
    """Returns the numbers in these files, for this process's cgroup and each one above it that sets a limit.
    `controller` is empty for version 2 of cgroups."""
    limits = []
    for controllers, path in re.findall(r"(?m)^\d+:([^:]*):(.*)", read("/proc/self/cgroup")):
        parts = path.split("/") if controller in controllers.split(",") else []
        for depth in range(len(parts)):
            folder = os.path.join(CGROUPS, controller, *parts[:depth + 1])
            words = [word for name in names for word in read(os.path.join(folder, name)).split()]
            if words and all(word.isdigit() for word in words):
                limits.append([int(word) for word in words])
    return limits


def cpus():     # type: () -> float
    """Returns how many CPUs the grader may use. A quota can make that a fraction."""
    allowed = "".join(re.findall(r"Cpus_allowed:\s*(\S+)", read("/proc/self/status"))).replace(",", "")
    online = os.sysconf("SC_NPROCESSORS_ONLN")
    counts = [online, bin(int(allowed or "0", 16)).count("1") or online]    # type: list[float]
    quotas = cgroup_limits("", "cpu.max") + cgroup_limits("cpu", "cpu.cfs_quota_us", "cpu.cfs_period_us")
    return min(counts + [float(quota) / period for quota, period in quotas])


def cores():    # type: () -> int
    return max(1, int(cpus()))


def idle_cases():   # type: () -> int
    """Returns how many cases can run concurrently if all of them are idle."""
    memory = [int(kib) >> 10 for kib in re.findall(r"MemAvailable: *(\d+)", read("/proc/meminfo"))]
    limits = cgroup_limits("", "memory.max") + cgroup_limits("memory", "memory.limit_in_bytes")
    memory += [limit[0] >> 20 for limit in limits]
    return max(1, min([PER_CORE * cores(), MOST, cases_within_file_limit()] + [mib // CASE_MIB for mib in memory]))


def cases_within_file_limit():      # type: () -> int
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    if limit == resource.RLIM_INFINITY:
        return sys.maxsize
    used = len(os.listdir("/dev/fd")) if os.path.isdir("/dev/fd") else 0
    return max(1, (limit - used - SPARE_FILES) // CASE_FILES)
