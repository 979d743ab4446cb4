# shellcheck shell=bash
# Installs missing programs on Debian. scripts/serve, scripts/package and scripts/test source this file.

# debian PACKAGE...: installs Debian packages if that is possible, and otherwise lists them.
debian() {
    local as_root=()
    [ "$(id -u)" -eq 0 ] || as_root=(sudo)
    echo "these packages are needed (their names in Debian): $*" >&2
    command -v apt-get > /dev/null || {
        echo "install them with your system's package manager, and run this command again" >&2
        return 1
    }
    "${as_root[@]}" true || return 1
    # Keeps Debian from starting an installed server as a service: the tests start their own.
    local policy=/usr/sbin/policy-rc.d code=0
    if [ ! -e "$policy" ]; then
        printf '#!/bin/sh\nexit 101\n' | "${as_root[@]}" tee "$policy" > /dev/null
        "${as_root[@]}" chmod +x "$policy"
    else
        policy=
    fi
    {
        "${as_root[@]}" apt-get update -q &&
            "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get -o DPkg::Lock::Timeout=300 install -y -q --no-install-recommends "$@"
    } || code=$?
    [ -z "$policy" ] || "${as_root[@]}" rm -f "$policy"
    return "$code"
}

need_compiler() {
    command -v cargo > /dev/null || {
        echo "cargo is not on the PATH: install Rust from https://rustup.rs, and open a new terminal" >&2
        return 1
    }
    { command -v cc && command -v c++; } > /dev/null || debian gcc g++ libc6-dev || return 1
    cc --version | sed -n 1p
    cargo --version
}
