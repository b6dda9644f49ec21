"""`scuttled completion`: completion scripts for shells, and the answers that they request.

click finds the candidates. Its scripts and its form of answers are not used, since keys contain
spaces, commas, `*` and `:`. Here a script sends the whole command line in _SCUTTLED_LINE, and each
answer is a line with the kind of a candidate, the word, and maybe a help text.
The kinds are `plain`; `fold`, which is only the beginning of a word, so that no space follows; and
`file` and `dir`, which the shell completes itself.
"""

import os
import re

import click

from scuttled.cli import output
from scuttled.cli.context import Invocation
from scuttled.cli.declaration import argument, command
from scuttled.cli.shell_words import split

_BASH = r"""# bash completion for scuttled: eval "$(scuttled completion bash)"
_scuttled_completion() {
    local word="${COMP_WORDS[COMP_CWORD]}" kind value help quoted
    COMPREPLY=()
    while IFS=$'\t' read -r kind value help; do
        case $kind in
            dir) compopt -o dirnames 2>/dev/null ;;
            file) compopt -o default 2>/dev/null ;;
            plain | fold)
                [[ $kind == fold ]] && compopt -o nospace 2>/dev/null
                case $word in
                    \"* | \'*) quoted=$value ;; # escaped for these quotes; bash closes them
                    *) printf -v quoted %q "$value" ;;
                esac
                COMPREPLY+=("$quoted")
                ;;
        esac
    done < <(
        _SCUTTLED_LINE="${COMP_LINE:0:COMP_POINT}" _SCUTTLED_BREAKS="$COMP_WORDBREAKS" \
            _SCUTTLED_COMPLETE=bash_complete "$1" 2>/dev/null
    )
}
complete -o nosort -F _scuttled_completion scuttled 2>/dev/null ||
    complete -F _scuttled_completion scuttled
"""

_ZSH = r"""#compdef scuttled
# zsh completion for scuttled: a file _scuttled in a directory of $fpath, or
# eval "$(scuttled completion zsh)" behind compinit
_scuttled() {
    local kind value help
    local -a plain folds described
    while IFS=$'\t' read -r kind value help; do
        case $kind in
            plain)
                if [[ -n $help ]]; then
                    described+=("${${value//\\/\\\\}//:/\\:}:$help")
                else
                    plain+=("$value")
                fi
                ;;
            fold) folds+=("$value") ;;
            dir) _path_files -/ ;;
            file) _path_files ;;
        esac
    done < <(
        _SCUTTLED_LINE="${(j: :)words[1,CURRENT-1]} $QIPREFIX$PREFIX" \
            _SCUTTLED_COMPLETE=zsh_complete "$words[1]" 2>/dev/null
    )
    (( $#described )) && _describe -V scuttled described
    (( $#folds )) && compadd -S '' -V scuttled-folds -a folds
    (( $#plain )) && compadd -V scuttled-words -a plain
    return 0
}
if [[ $zsh_eval_context[-1] == loadautofunc ]]; then
    _scuttled "$@"
else
    compdef _scuttled scuttled
fi
"""

_FISH = r"""# fish completion for scuttled: ~/.config/fish/completions/scuttled.fish
function _scuttled_completion
    set -l line (commandline -cp | string collect)
    for answer in (env _SCUTTLED_COMPLETE=fish_complete _SCUTTLED_LINE="$line" scuttled 2>/dev/null)
        set -l parts (string split -m 2 \t -- $answer)
        switch $parts[1]
            case plain fold # fish puts no space behind a word that ends in a slash
                string join \t -- $parts[2..-1]
            case dir
                __fish_complete_directories $parts[2]
            case file
                __fish_complete_path $parts[2]
        end
    end
end
complete --no-files --command scuttled --arguments "(_scuttled_completion)"
"""


SCRIPTS = {"bash": _BASH, "zsh": _ZSH, "fish": _FISH}


@command("completion")
def completion(
    invocation: Invocation, shell: str = argument("{bash|zsh|fish}", values=tuple(SCRIPTS))
) -> None:
    """Write a completion script for SHELL.

    It completes commands, options and their choices, keys, models, operations, events, peers,
    members and files. If there are many keys, it completes them up to the next slash. Names that
    the daemon does not return within 150 ms are left out.

    Examples:
        eval "$(scuttled completion bash)"
        mkdir -p ~/.config/fish/completions
        scuttled completion fish > ~/.config/fish/completions/scuttled.fish
        mkdir -p ~/.zfunc && scuttled completion zsh > ~/.zfunc/_scuttled
    """
    if invocation.json:
        output.emit({"shell": shell, "script": SCRIPTS[shell]})
    else:
        output.write(SCRIPTS[shell])


# --- answers ---


def complete(cli: click.Command, instruction: str, invocation: Invocation) -> int:
    """Write the candidates for a shell. `instruction` names the shell, as in `bash_complete`."""
    from click.shell_completion import ShellComplete

    shell = instruction.partition("_")[0]
    line = os.environ.get("_SCUTTLED_LINE", "")
    words, last, unclosed = split(line)
    incomplete = last or ""
    quote = ""  # the quote that the last word begins with, if that is still open
    if unclosed[:1] in ("'", '"') and split(line.removesuffix(unclosed))[1] is None:
        quote = unclosed[0]
    start = 0  # bash splits words at : and =, and replaces only what follows
    if shell == "bash" and not quote:
        breaks = os.environ.get("_SCUTTLED_BREAKS", "")
        start = max((incomplete.rfind(char) + 1 for char in ":=" if char in breaks), default=0)
    name, equals, _ = incomplete.partition("=")
    option = name + equals if equals and name.startswith("-") else ""  # click leaves out --name=
    finder = ShellComplete(cli, {"obj": invocation}, "scuttled", "_SCUTTLED_COMPLETE")
    for item in finder.get_completions(words[1:], incomplete):
        value = item.value if item.type == "file" else option + item.value
        help = " ".join((item.help or "").split())
        if shell == "bash":
            help = ""  # bash cannot show help texts
            if item.type in ("plain", "fold"):
                value = _escape_in_quotes(value[start:], quote)
        output.write("\t".join([item.type, value, help] if help else [item.type, value]) + "\n")
    return 0


def _escape_in_quotes(text: str, quote: str) -> str:
    """Return `text` for use inside open quotes, where bash would execute `$(...)`."""
    if quote == "'":
        return text.replace("'", "'\\''")
    if quote == '"':
        text = re.sub(r'[\\$`"]', r"\\\g<0>", text)
        return text.replace("!", "\"'!'\"")  # bash would keep a backslash before it
    return text
