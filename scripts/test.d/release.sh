# shellcheck shell=bash
# The parts of `scripts/test release`, and the record of those that have passed.

# `holdfast copy` from the servers on PyPI, each in an environment of its own.
copy_drill() {
    local source folder client sources=()
    # milvus-lite 3 imports pymilvus without depending on it.
    client=pymilvus==$(.venv/bin/pip show pymilvus | sed -n 's/^Version: //p')
    for source in milvus:milvus==2.3.5 lite:milvus-lite==2.5.1 lite:milvus-lite==3.2.2; do
        folder=$target/copy-sources/${source##*=}
        .venv/bin/python -m venv "$folder" && "$folder/bin/pip" install --quiet "${source#*:}" "$client" 'setuptools<81' || return 1
        sources+=("--${source%%:*}" "$folder")
    done
    tests/e2e/run drills/copy_drill.py "${sources[@]}"
}

# The manual's page on clusters, with the Debian package in containers.
machines_drill() {
    { command -v debootstrap && command -v ip && command -v pgrep; } || debian debootstrap iproute2 procps || return 1
    scripts/package deb && tests/e2e/run drills/machines_drill.py dist/holdfast_*.deb
}

# Root keys in a real Vault, which takes 400 MB.
vault_keys() {
    local PATH=$PATH:$target/vault/bin
    from_conda vault vault vault=2.0.1 || return 1
    e2e tests/e2e/external/test_vault.py
}

# Logins with the tokens of a real Kubernetes API server.
service_accounts() {
    local PATH=$PATH:$target/apiserver/bin
    from_conda apiserver kube-apiserver kubernetes-server=1.34.3 || return 1
    e2e tests/e2e/external/test_service_accounts.py
}

# The recipes for moving in, with the real programs.
other_stores() {
    local PATH=$target/stores/bin:$PATH
    # The full path rules out the machine's own Postgres, which may lack pgvector.
    from_conda stores "$target/stores/bin/initdb" pgvector postgresql || return 1
    e2e tests/e2e/external/test_moving_in.py
}

# Buckets in a real MinIO.
minio_buckets() {
    local PATH=$target/minio/bin:$PATH
    # The full path rules out Midnight Commander, which is called mc too.
    from_conda minio "$target/minio/bin/mc" minio-server=2025.01.20.14.49.07 minio-client || return 1
    e2e tests/e2e/external/test_minio.py
}

# Real model servers. They need different versions of some libraries, so each has its own folder.
model_servers() {
    local PATH=$PATH:$target/llama/bin:$target/ollama/bin
    from_conda llama llama-server 'llama.cpp=9222=cpu*' && from_conda ollama ollama 'ollama=0.24.0=cpu*' || return 1
    e2e tests/e2e/external/test_model_servers.py
}

console_in_firefox() {
    command -v firefox-esr || debian firefox-esr || return 1
    # Later versions of Playwright send a command that Firefox does not know yet.
    .venv/bin/uv pip install --quiet --python .venv --target "$target/playwright" playwright==1.63.0 || return 1
    PYTHONPATH=$target/playwright CONSOLE_BROWSER=firefox e2e tests/e2e/clients/test_console.py
}

# The caller puts target/prometheus/bin on the PATH.
need_prometheus() {
    from_debian_14 prometheus "prometheus promtool" prometheus promtool
}

# The caller puts target/compose/bin on the PATH.
need_compose() {
    from_conda compose docker-compose docker-compose=5.5.1
}

# The alerts and the dashboard in a real Prometheus. The tests mostly wait, so those of one file run side by side.
monitoring() {
    local PATH=$PATH:$target/prometheus/bin:$target/compose/bin
    need_prometheus && need_compose || return 1
    e2e -n 4 --dist load tests/e2e/external/test_monitoring.py tests/e2e/standalone/test_deployment_files.py
}

# docker_tests ARGUMENT...: runs tests with the machine's Docker engine. If none runs, they start one, for which they need root.
docker_tests() {
    local PATH=$target/docker/bin:$PATH:$target/compose/bin:$target/prometheus/bin
    if ! docker info > /dev/null 2>&1; then
        echo "no Docker engine runs, so the tests start one from packages, and make its images from packages too"
        from_debian_14 docker "dockerd docker-buildx" docker.io docker-cli docker-buildx containerd &&
            need_compose && need_prometheus || return 1
        type -P runc tini-static iptables debootstrap || debian runc tini iptables debootstrap || return 1
    fi
    .venv/bin/python -m pytest -c tests/pytest.ini --rootdir tests --timeout 1200 "$@"
}

# Needs Rust's standard library for that target.
arm_kernels() {
    local arm=CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU
    { command -v aarch64-linux-gnu-gcc && command -v qemu-aarch64; } || debian gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user || return 1
    env "${arm}_LINKER=aarch64-linux-gnu-gcc" "${arm}_RUNNER=qemu-aarch64 -L /usr/aarch64-linux-gnu" \
        cargo test -p holdfast-index --lib --target aarch64-unknown-linux-gnu kernel
}

# The server with the code for systems other than Linux, in the tests that crash it and fill its disk.
# Only Linux has cgroups.
portable_server() {
    local folder=$target/portable
    CARGO_TARGET_DIR=$folder scripts/dev-cargo build-for-tests -p holdfast -p holdfast-mock-s3 --features holdfast-os/portable &&
        HOLDFAST_BIN=$folder/debug/holdfast e2e -k "not cgroup" tests/e2e/crashes/test_durability.py \
            tests/e2e/standalone/test_{restart,backups,import}.py tests/e2e/load/test_limits.py
}

memcheck() {
    command -v valgrind || debian valgrind || return 1
    scripts/memcheck-index && scripts/memcheck-index --asan
}

# Fails if a search takes more instructions than benches/search_path.json allows.
search_instructions() {
    command -v valgrind || debian valgrind || return 1
    .venv/bin/python benches/search_path.py --bin "$HOLDFAST_BIN"
}

# The tests of recovery, with servers that encrypt every database. One is left out, because it
# renames a collection into another database.
encrypted() {
    (umask 077 && head -c 32 /dev/urandom >"$logs/root.key")
    HOLDFAST_ENCRYPTION__KEY_FILE=$(realpath "$logs/root.key") e2e -k "not every_command_means" \
        tests/e2e/*/test_{backups,branches,moments,restores,second_bucket,window}*.py
}

release_parts=(e2e encrypted sdk vault sso stores minio models firefox monitoring cluster simulation moments log drills regions upgrade machines copy limits instructions index arm macos docker dockerfile helm package soak)

release_part() {
    case $1 in
        e2e) HOLDFAST_ERASURE_OF_LOGS=1 HOLDFAST_GEOMETRY_SHAPES=100 HOLDFAST_ROUND_TRIPS=200 step e2e e2e ;;
        encrypted)
            step encrypted encrypted
            step encrypted-drills "$bin/holdfast-drill" run recovery --encrypted --json "$target/encrypted-drills.json"
            ;;
        sdk) step sdk rust_sdk ;;
        stores) step stores other_stores ;;
        minio) step minio minio_buckets ;;
        models) step models model_servers ;;
        firefox) step firefox console_in_firefox ;;
        monitoring) step monitoring monitoring ;;
        vault) step vault vault_keys ;;
        sso) step sso service_accounts ;;
        cluster)
            # The other tests would wait behind the large index for the cluster's only worker.
            step cluster cluster -k "not on_real_embeddings"
            step secure-cluster cluster --secure -k "not on_real_embeddings"
            step cluster-recall cluster -k on_real_embeddings
            ;;
        simulation)
            step simulation "$bin/holdfast-sim" --minutes "${HOLDFAST_SWEEP_MINUTES:-60}"
            step refutation "$bin/holdfast-sim" --refute --seeds 1000
            ;;
        moments) HOLDFAST_MOMENTS=500 step moments scripts/dev-cargo test -p holdfast-testkit any_moment ;;
        log)
            quorum_log
            step log-faults "$bin/holdfast-drill" log-faults --seconds 600
            ;;
        drills) step drills "$bin/holdfast-drill" run all --json "$target/drills.json" ;;
        regions) step regions tests/e2e/run drills/region_drill.py ;;
        upgrade) step upgrade tests/e2e/run drills/upgrade_drill.py ;;
        machines) step machines machines_drill ;;
        copy) step copy copy_drill ;;
        limits) step limits .venv/bin/python benches/limits --bin "$HOLDFAST_BIN" --short ;;
        instructions) step instructions search_instructions ;;
        index)
            step awkward-vectors scripts/dev-cargo test -p holdfast-index --test awkward -- --ignored
            step memcheck memcheck
            ;;
        arm) step arm arm_kernels ;;
        macos)
            step macos scripts/try-macos
            step portable portable_server
            ;;
        docker) step docker docker_tests tests/docker/test_{standalone,cluster}.py ;;
        dockerfile) step dockerfile docker_tests --capture no tests/docker/test_dockerfile.py ;;
        helm) step chart chart ;;
        package) step package env -u HOLDFAST_BIN scripts/package ;;
        soak) step soak tests/e2e/run drills/soak.py ;;
    esac
}

# release_once PART: runs a part unless it has passed earlier, according to the folder $record.
release_once() {
    local failures
    if [ -e "$record/$1" ]; then
        echo "$1: passed earlier with this binary" | tee -a "$logs/results"
        return
    fi
    failures=$(wc -l < "$logs/failed")
    release_part "$1"
    [ "$(wc -l < "$logs/failed")" -ne "$failures" ] || touch "$record/$1"
}

# release [PART]...: runs the named parts, or else all that have not yet passed with this binary.
release() {
    local part record
    for part; do
        [[ " ${release_parts[*]} " == *" $part "* ]] || {
            echo "there is no part $part; the parts are: ${release_parts[*]}" >&2
            exit 2
        }
    done
    install_tools
    step compiler need_compiler
    if [ -z "${HOLDFAST_BIN:-}" ]; then
        # At once, because the drills turn on a feature for which the server would be compiled again.
        step release-build cargo build --release -p holdfast -p holdfast-drill -p holdfast-mock-s3 -p holdfast-sim
    fi
    HOLDFAST_BIN=$(realpath "${HOLDFAST_BIN:-$target/release/holdfast}")
    export HOLDFAST_BIN
    bin=$(dirname "$HOLDFAST_BIN")
    record=$target/release-tests/$(sha256sum < "$HOLDFAST_BIN" | cut -c 1-16)
    mkdir -p "$record"
    echo "the parts that pass are recorded in $record"
    for part; do
        rm -f "$record/$part"
    done
    [ $# -gt 0 ] || set -- "${release_parts[@]}"
    keep_going=1
    for part; do
        release_once "$part"
    done
}
