"""Lets programs import master.py or grading.py as if all of its code were in that file. Python 2.7 and 3.

Programs also assign to these modules, as in `master.CRASH_LIMIT = 30`, so re-exporting names is not enough.
"""
import importlib
import sys
import types


def export(namespace, module_names):    # type: (dict[str, object], list[str]) -> None
    """Adds the modules' names to an entry point's globals, and forwards later assignments to the modules."""
    parts = [importlib.import_module("chatroom_lab." + name) for name in module_names]
    for part in parts:
        namespace.update((name, value) for name, value in vars(part).items() if not name.startswith("_"))
    original = sys.modules.get(str(namespace["__name__"]))
    if original is None or vars(original) is not namespace:
        return      # it was loaded by its path, and is not registered
    parts.append(original)      # Python 2 clears the globals of a module without references

    class EntryPoint(types.ModuleType):
        def __setattr__(self, name, value):     # type: (str, object) -> None
            vars(self)[name] = value
            for part in parts:
                if name in vars(part) and not name.startswith("_"):
                    setattr(part, name, value)

    replacement = EntryPoint(original.__name__)
    vars(replacement).update(namespace)
    sys.modules[original.__name__] = replacement
