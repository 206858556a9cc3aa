# Makes manual pages of `peerbuild --experimental-dump-help`: one object with name and text for each command.
def roff: gsub("\\\\"; "\\e") | gsub("-"; "\\-") | gsub("\n+"; "\n.PP\n\\&") | "\\&" + .;
def shown: map(select(.shouldDisplay != false and .commandName != "help"));
def children: .subcommands // [] | shown;
def term:
    if .kind == "positional" then "\\fI\(.valueName | ascii_upcase | roff)\\fR"
    else (.names | map("\\fB\((if .kind == "long" then "--" else "-" end) + .name | roff)\\fR") | join(", "))
        + (if .kind == "option" then " \\fI\(.valueName | ascii_upcase | roff)\\fR" else "" end)
    end;
def pages($above):
    ($above + [.commandName]) as $path | ($path | join("-")) as $name | (.arguments // [] | shown) as $arguments
    | {
        name: $name,
        text: ([
            ".TH \($name | ascii_upcase) 1 \($date) \"PeerBuild \($version)\"", ".ad l", ".nh",
            ".SH NAME", "\($name) \\- \(.abstract | roff)",
            ".SH SYNOPSIS", "\\fB\($path | join(" "))\\fR [\\fIOPTIONS\\fR]",
            ($arguments[] | select(.kind == "positional") | if .isOptional then "[\(term)]" else term end),
            (children | select(length > 0) | "\\fICOMMAND\\fR"),
            (.discussion // empty | ".SH DESCRIPTION", roff),
            (children | select(length > 0) | ".SH COMMANDS",
                (.[] | ".TP", ".BR \($name)\\-\(.commandName) (1)", (.abstract | roff))),
            ".SH OPTIONS",
            ($arguments[] | ".TP", term, (.abstract // "" | roff), (.defaultValue // empty | "Default: \(roff).")),
            ".SH SEE ALSO", ".BR peerbuild (1),", ".BR peerbuild.toml (5),", ".I /usr/share/doc/peerbuild/docs/reference/cli.md"
        ] | join("\n"))
    }, (children[] | pages($path));
.command | pages([])
