# shellcheck shell=bash
# Installs the programs and packages that scripts/test needs.

# What a minimal Debian lacks.
need_programs() {
    { command -v git && command -v curl && command -v openssl && command -v xz; } || debian git curl openssl xz-utils ca-certificates
}

# The first tier takes any etcd, which on Debian 12 is 3.4, the oldest that Holdfast supports. The
# other tiers take one that is as close to the chart's as Debian has it.
case $what in
    full | extended | release | helm) recent_etcd=$target/etcd/bin ;;
    *) recent_etcd= ;;
esac

# Whether the etcd on the PATH can replace two lost members at once, as the chart's can.
etcd_is_recent() {
    local minor patch
    IFS=. read -r _ minor patch < <(env etcd --version 2> /dev/null) || return 1
    patch=${patch%%-*}
    ((minor > 6 || (minor == 6 && patch >= 11) || (minor == 5 && patch >= 30)))
}

[ -z "$recent_etcd" ] || etcd_is_recent || PATH=$recent_etcd:$PATH

# from_debian_14 NAME "PROGRAM..." PACKAGE...: unpacks packages that are too old in Debian 12 into target/NAME, unless
# the programs are on the PATH. The caller puts target/NAME/bin there, which has all their programs. The machine's
# packages and their lists stay as they are.
from_debian_14() (
    folder=$target/$1
    read -ra programs <<< "$2"
    shift 2
    ! type -P "${programs[@]}" || return 0
    apt=$(mktemp -d)
    trap 'rm -rf "$apt"' EXIT
    cd "$apt" && chmod 755 . && mkdir -p lists/partial parts "$folder/bin" || return 1
    echo "deb [target=Packages signed-by=/usr/share/keyrings/debian-archive-keyring.gpg]" \
        "${DEBIAN_MIRROR:-http://deb.debian.org/debian} forky main" > sources.list
    options=(-qq -o "Dir::Etc::SourceList=$apt/sources.list" -o "Dir::Etc::SourceParts=$apt/parts"
        -o "Dir::State::Lists=$apt/lists" -o "Dir::Cache=$apt")
    apt-get "${options[@]}" update && apt-get "${options[@]}" download "${@/%//forky}" || {
        echo "install ${programs[*]}; on Debian they come from these packages of Debian 14: $*" >&2
        return 1
    }
    for package in ./*.deb; do
        dpkg-deb --extract "$package" "$folder" || return 1
    done
    # A later build may need a newer C library than this machine has.
    for program in "$folder"/usr/{bin,sbin,libexec/docker/cli-plugins}/*; do
        [ ! -f "$program" ] || [[ $(ldd "$program" 2>&1) == *"not found"* ]] || ln -sfr "$program" "$folder/bin/"
    done
    PATH=$PATH:$folder/bin type -P "${programs[@]}"
)

# The metadata store of a cluster. The tests start their own etcd processes.
need_etcd() {
    if [ -n "$recent_etcd" ] && ! etcd_is_recent && ! from_debian_14 etcd "$recent_etcd/etcd" etcd-server etcd-client; then
        echo "found no recent etcd: the tests of the chart need 3.5.30, 3.6.11 or later on the PATH" >&2
        [ "$what" != helm ] || return 1
    fi
    { command -v etcd && command -v etcdctl; } > /dev/null || debian etcd-server etcd-client || return 1
    etcd --version | sed -n 1p
}

# Gives a process a wrong clock.
need_faketime() {
    compgen -G '/usr/lib*/faketime/libfaketimeMT.so.1' || compgen -G '/usr/lib/*/faketime/libfaketimeMT.so.1' || debian libfaketime
}

# The browser in which the console is tested.
need_chromium() {
    command -v chromium || debian chromium fonts-dejavu-core
}

# The program with which `holdfast import` reads PDF files.
need_pdftotext() {
    command -v pdftotext || debian poppler-utils
}

# Network namespaces and a packet filter, with which the drills cut connections. They need root.
need_network() {
    [ "$(id -u)" -ne 0 ] || { command -v ip && command -v nft; } > /dev/null || debian iproute2 nftables
}

# from_conda NAME "PROGRAM..." PACKAGE...: installs packages of conda-forge in target/NAME, unless the
# programs are on the PATH. The caller puts target/NAME/bin there.
from_conda() {
    local folder=$target/$1 programs
    read -ra programs <<< "$2"
    shift 2
    type -P "${programs[@]}" || micromamba create --yes --quiet --prefix "$folder" -c conda-forge "$@" || {
        echo "install ${programs[*]}; or micromamba, which gets these from conda-forge: $*" >&2
        return 1
    }
}

make_venv() {
    local python
    command -v python3.11 python3 > /dev/null || debian python3-venv || return 1
    python=$(command -v python3.11 || command -v python3)
    if [ ! -x .venv/bin/pip ]; then
        rm -rf .venv
        if ! "$python" -m venv .venv; then
            # On Debian this module is in a separate package.
            rm -rf .venv
            debian python3-venv || return 1
            "$python" -m venv .venv || return 1
        fi
    fi
    if ! cmp -s tests/requirements.txt .venv/requirements.installed; then
        # Debian's pip needs two minutes of CPU time to resolve the versions. Modules are compiled
        # on first use.
        .venv/bin/pip install --quiet --disable-pip-version-check pip==26.3.1 || return 1
        .venv/bin/pip install --quiet --no-compile -r tests/requirements.txt || return 1
        cp tests/requirements.txt .venv/requirements.installed
    fi
    .venv/bin/python --version
}

# The Milvus SDK for Node, Azurite and the checkers of the console, in the versions of package-lock.json.
node_packages() {
    command -v npm > /dev/null || {
        echo "npm is not on the PATH: install Node.js 26 or newer from https://nodejs.org" >&2
        return 1
    }
    local lock=tests/node/package-lock.json installed=tests/node/node_modules/installed.lock
    if ! cmp -s "$lock" "$installed"; then
        # This refuses a Node.js that is older than `engines` in package.json.
        npm ci --loglevel error --prefix tests/node || return 1
        cp "$lock" "$installed"
    fi
    node --version
}

# The programs that the end-to-end tests run beside Holdfast.
need_test_programs() {
    need_programs || return 1
    [ -z "${HOLDFAST_ENDPOINT:-}" ] || return 0
    need_etcd && need_pdftotext || return 1
    # On other systems, the tests that need the following programs are skipped or belong to later tiers.
    [[ $OSTYPE != linux* ]] || { need_faketime && need_chromium && need_network; }
}

install_tools() {
    step programs need_test_programs
    step python-packages make_venv
    step node-packages node_packages
}
