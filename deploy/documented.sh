# Functions for the scripts that try the commands of deploy/README.md.

readme=$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")/README.md

# documented HEADING [BLOCK [EDIT]]: prints a code block below that heading, by default the first. EDIT is
# a script for sed.
documented() {
    awk -v heading="### $1" -v block="${2:-1}" '$0 == heading { found = 1 }
        found && /^```/ { if (++fences == 2 * block) exit; next } fences == 2 * block - 1' "$readme" |
        sed "${3:-}" | grep .
}

# within SECONDS COMMAND...: repeats the command until it succeeds, and prints its last output.
within() {
    local deadline=$((SECONDS + $1)) output
    until output=$("${@:2}" 2>&1); do
        if [ "$SECONDS" -ge "$deadline" ]; then
            printf 'timed out: %s\n%s\n' "${*:2}" "$output" >&2
            return 1
        fi
        sleep 1
    done
    [ -z "$output" ] || echo "$output"
}
