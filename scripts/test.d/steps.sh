# shellcheck shell=bash
# Runs the steps of scripts/test, and reports their CPU time beside the budget.

logs=$(mktemp -d)
beside=
keep_going=
passed=
touch "$logs/times" "$logs/results" "$logs/failed"
trap finish EXIT

# step NAME COMMAND...: runs a command, shows its output, and notes its time and the summary lines of
# the test runner. The failure is caught here, so `set -e` has no effect inside COMMAND: functions
# must return early.
step() {
    local name=$1 code=0 TIMEFORMAT="$1 %0R %0U %0S"
    shift
    printf '\n==> %s: %s\n' "$name" "$*"
    # In a subshell, because `time` also counts the background jobs that end meanwhile.
    (time "$@" 2>&1 | tee "$logs/$name") 2> "$logs/$name.time" || code=$?
    tail -n 1 "$logs/$name.time" >> "$logs/times"
    grep -aE '^ *(Summary \[|test result: .*[1-9][0-9]* passed|=+ .*(passed|failed|error|skipped).* =+)' "$logs/$name" |
        sed "s/^ */$name: /" >> "$logs/results" || true
    if [ "$code" -ne 0 ]; then
        echo "$name (exit $code)" >> "$logs/failed"
        [ -n "$keep_going" ] || exit "$code"
    fi
}

# beside FUNCTION: begins steps with a low priority while this shell goes on with others.
beside() {
    # With job control they get a process group, so that all their processes can be ended.
    set -m
    {
        renice -n 10 "$BASHPID" > /dev/null
        "$1"
    } < /dev/null > "$logs/$1.output" 2>&1 &
    beside=$!
    set +m
    printf '\n==> at the same time: %s\n' "$1"
}

# join FUNCTION: waits for the steps that `beside` began, and shows their output.
join() {
    local code=0
    wait "$beside" || code=$?
    beside=
    cat "$logs/$1.output"
    [ "$code" -eq 0 ] || exit "$code"
}

# Prints a row for each step that has run, and their sum.
print_times() {
    awk '
        function row(name, wall, cpu, allowed) {
            printf "%-18s %8s %8s %8s%s\n", name, wall, cpu, allowed, (allowed + 0 && cpu > allowed ? "  over budget" : "")
        }
        BEGIN { row("step (seconds)", "elapsed", "CPU", "budget") }
        FILENAME == ARGV[1] { if (!/^#/) budget[$1] = $2; next }
        {
            row($1, $2, $3 + $4, budget[$1])
            cpu_sum += $3 + $4
            budget_sum += budget[$1]
            if (!budget[$1]) some_have_none = 1
        }
        END { row("total", elapsed, cpu_sum, some_have_none ? "" : budget_sum) }
    ' scripts/test.d/budget elapsed="$SECONDS" "$logs/times"
}

# Runs when the script ends, for whatever reason.
finish() {
    [ -z "$beside" ] || kill -- "-$beside" 2> /dev/null || true
    echo
    cat "$logs/results"
    print_times
    if [ -n "$passed" ]; then
        echo "---- all passed"
    elif [ -s "$logs/failed" ]; then
        echo "---- FAILED at $(paste -sd ' ' "$logs/failed")"
    else
        echo "---- ended early"
    fi
    rm -rf "$logs"
}
