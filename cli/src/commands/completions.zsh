
# Completes the paths of nodes, and leaves all other words to _quorate.
_quorate_nodes() {
    local -a found
    found=(${(f)"$(${(Q)words[1]} completions zsh --line "${(j: :)words[1,CURRENT-1]} ${(q)${(Q)PREFIX}}" 2>/dev/null)"})
    if (( $#found )); then compadd -S '' -- "${(@)found[2,-1]}"; else _quorate "$@"; fi
}
compdef _quorate_nodes quorate
