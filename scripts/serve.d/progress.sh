# shellcheck shell=bash
# Shows how far the build of scripts/serve is. Cargo counts packages, but a tenth of them take most of
# the time, so each package is weighted by its cost.

# show_progress PROFILE PACKAGES: reads the output of Cargo, with its JSON messages, and prints a line
# for every two percent. PACKAGES has a line for each package of the build, which begins with its name.
show_progress() {
    local -A known_cost pending
    local name quick release line total=0 finished=0 compiled=0 shown=0 percent began=$SECONDS
    while read -r name quick release; do
        [ "$1" = quick ] && known_cost[$name]=$quick || known_cost[$name]=$release
    done < <(grep '^[^#]' "$(dirname "${BASH_SOURCE[0]}")/costs")
    while read -r name _; do
        pending[$name]=${known_cost[$name]:-${known_cost[other-packages]}}
    done <<< "$2"
    for name in "${!pending[@]}"; do
        total=$((total + ${pending[$name]}))
    done

    while IFS= read -r line; do
        if [[ $line != '{"reason":'* ]]; then
            # Errors, warnings, and the notice that Cargo waits for another build.
            [[ $line == *' Compiling '* ]] || printf '%s\n' "$line"
            continue
        fi
        name=$(finished_package "$line")
        [[ -n $name && -n ${pending[$name]:-} ]] || continue
        finished=$((finished + ${pending[$name]}))
        # A package that an earlier run has compiled says nothing about the speed of this machine.
        if [[ $line == *'"fresh":false'* ]]; then
            compiled=$((compiled + ${pending[$name]}))
            percent=$((100 * finished / total))
            if ((percent >= shown + 2 && percent < 100)); then
                shown=$percent
                printf '%3d %% built' "$percent"
                # At first, too much of the time has gone into packages that are not finished yet.
                if ((20 * compiled >= total)); then
                    printf ', %s left' "$(time_left $((SECONDS - began)) "$compiled" $((total - finished)))"
                fi
                echo
            fi
        fi
        pending[$name]=
    done
}

# finished_package MESSAGE: prints the name of a package if Cargo's message says that it is compiled.
finished_package() {
    [[ $1 == '{"reason":"compiler-artifact"'* && $1 != *'"kind":["custom-build"]'* ]] || return 0
    # Cargo leaves the name out of an id if the package's folder has the same name.
    if [[ $1 =~ \"package_id\":\"[^\"]*#([^\"@]+)@ || $1 =~ \"package_id\":\"[^\"]*/([^\"/]+)# ]]; then
        echo "${BASH_REMATCH[1]}"
    fi
}

# time_left SECONDS COMPILED REMAINING: how long the cost REMAINING will take, if COMPILED took SECONDS.
time_left() {
    local minutes=$((($1 * $3 / $2 + 30) / 60))
    if ((minutes <= 1)); then
        echo "about a minute"
    else
        echo "about $minutes minutes"
    fi
}
