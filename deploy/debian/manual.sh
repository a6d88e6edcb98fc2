#!/usr/bin/env bash
# Generates a man page for each program and subcommand from its `--help` output. Requires help2man.
#
# Usage: manual.sh PROGRAMS_DIR OUTPUT_DIR
set -euo pipefail
programs=$(realpath "$1") output_dir=$2
mkdir -p "$output_dir"
# Unset QUORATE_* variables, because --help would print their current values.
for variable in "${!QUORATE_@}"; do unset "$variable"; done

# Prints the subcommands that a help text lists.
commands_of() { awk '/^(.* c|C)ommands:$/ { inside = 1; next } /^[^ ]/ { inside = 0 } inside && /^  [a-z]/ && $1 != "help" { print $1 }' <<<"$1"; }

page() {
  local help name
  help=$("$programs/$1" "${@:2}" --help)
  name=$(IFS=- && echo "$*")
  help2man --locale C.UTF-8 --no-info --section 1 --version-string "$version" --name "$(head -1 <<<"$help" | sed 's/\.$//')" \
    --output "$output_dir/$name.1" "$programs/$*"
  # `man` looks pages up by a single word, so use the hyphenated name in the title and the NAME section.
  sed --in-place -e "s/^\.TH [^\"]*/.TH ${name^^} /" -e "/^\.SH NAME/,/^\.SH SYN/ s/^$* /$name /" "$output_dir/$name.1"
  local command
  for command in $(commands_of "$help"); do page "$@" "$command"; done
}

version=$("$programs/quorated" --version | cut -d' ' -f2)
page quorate
page quorated
