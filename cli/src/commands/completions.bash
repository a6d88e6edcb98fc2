
# Completes the paths of nodes, and leaves all other words to _quorate. Bash has split the line at characters such as
# the colon, so the words are taken from the line itself.
_quorate_nodes() {
    local line=${COMP_LINE:0:COMP_POINT} found=()
    mapfile -t found < <("$1" completions bash --line "$line" 2>/dev/null)
    if [[ ${#found[@]} -eq 0 ]]; then
        _quorate "$@"
        return
    fi
    # The first line is the word as typed. Bash replaces only the part of it that is in $2.
    local typed=${found[0]}
    local kept=$((${#typed} - ${#2})) word
    COMPREPLY=()
    for word in "${found[@]:1}"; do COMPREPLY+=("${word:kept}"); done
    compopt -o nospace +o default +o bashdefault 2>/dev/null
}
complete -F _quorate_nodes -o bashdefault -o default quorate
