# Prepares a runner for either tier. The checks themselves are listed in .ci/steps.py.
name: Tier

on:
  workflow_call:
    inputs:
      command:
        description: The command that runs a tier, or some of its steps
        type: string
        required: true

jobs:
  run:
    runs-on: ubuntu-24.04
    # The most that GitHub allows. A step that hangs is ended earlier by .ci/tiers.py.
    timeout-minutes: 360
    # The steps use Debian's package names. Rust is pinned, since each release adds lints.
    container:
      image: rust:1.100-bookworm
      # The tests create namespaces, need orphans to be reaped, and keep state in /dev/shm.
      options: --privileged --init --shm-size=2g
    steps:
      - uses: actions/checkout@v5
        with:
          # The compatibility checks unpack the last release.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Prepare the container
        run: |
          chown -R root: .
          rustup component add clippy rustfmt
          apt-get update -qq
          apt-get install -qq -y python3-pip python3-venv
      # The tests of confinement also run as an ordinary user, to whom Ubuntu's AppArmor denies user namespaces.
      # A privileged container can change the host's setting.
      - name: Allow user namespaces
        run: |
          setting=/proc/sys/kernel/apparmor_restrict_unprivileged_userns
          if [ -e "$setting" ]; then echo 0 > "$setting"; fi
      - name: Install Python 2.7 for the lab's tools
        if: startsWith(inputs.command, '.ci/release')
        run: |
          micromamba create --quiet --yes --prefix /opt/python2 --channel conda-forge python=2.7
          ln -s /opt/python2/bin/python2.7 /usr/local/bin
      # Only cargo's own files: ./process and the tests would take a program from another commit for current.
      - uses: actions/cache@v4
        with:
          path: |
            /usr/local/cargo/registry
            target/*/build
            target/beside/debug/build
          key: ${{ github.workflow }}-rust-1.100-${{ hashFiles('Cargo.lock', 'Cargo.toml') }}
          restore-keys: ${{ github.workflow }}-rust-1.100-
      - name: Run ${{ inputs.command }}
        env:
          COMMAND: ${{ inputs.command }}
        run: bash -c "$COMMAND --keep-going"
