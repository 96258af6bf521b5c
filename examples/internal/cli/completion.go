package cli

import (
	"context"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
)

var builtinCommands = []string{"help", "version", "completion"}

// usageFlag matches a flag in the output of flag.PrintDefaults.
var usageFlag = regexp.MustCompile(`(?m)^  (-[\w.-]+)`)

// completionScript is the frame of a script, with the tool's name and the branches, and the form of one branch, with
// the typed words and those that may follow.
type completionScript struct{ frame, branch string }

var bashCompletion = completionScript{
	frame: `_%[1]s_complete() {
	local offered
	case "${COMP_WORDS[*]:1:$((COMP_CWORD - 1))} " in
%[2]s	esac
	COMPREPLY=($(compgen -W "$offered" -- "${COMP_WORDS[COMP_CWORD]}"))
}
complete -o default -F _%[1]s_complete %[1]s
`,
	branch: "\t'%s'*) offered='%s' ;;\n",
}

var completionScripts = map[string]completionScript{
	"bash": bashCompletion,
	"zsh":  {"autoload -U +X bashcompinit && bashcompinit\n" + bashCompletion.frame, bashCompletion.branch},
	"fish": {
		frame: `function __%[1]s_complete
	set -l typed (commandline -opc)
	switch "$typed[2..] "
%[2]s	end
end
complete -c %[1]s -a '(__%[1]s_complete)'
`,
		branch: "\tcase '%s*'\n\t\tstring split ' ' -- '%s'\n",
	},
}

func (t Tool) printCompletion(ctx context.Context, shell string, w io.Writer) error {
	script, ok := completionScripts[shell]
	if !ok {
		return fmt.Errorf("completion takes bash, zsh or fish, as in: source <(%s completion bash)", t.Name)
	}

	var branches strings.Builder
	fmt.Fprintf(&branches, script.branch, "completion ", "bash zsh fish")

	// Backwards, so that a subcommand is matched before its command.
	for _, command := range slices.Backward(slices.Sorted(slices.Values(t.Commands))) {
		fmt.Fprintf(&branches, script.branch, command+" ", t.wordsAfter(ctx, command+" "))
	}

	fmt.Fprintf(&branches, script.branch, "", t.wordsAfter(ctx, ""))
	_, err := fmt.Fprintf(w, script.frame, t.Name, &branches)
	return err
}

// wordsAfter lists the commands and flags that may follow typed, which is empty or ends in a space.
func (t Tool) wordsAfter(ctx context.Context, typed string) string {
	var words []string
	for _, command := range slices.Concat(t.Commands, builtinCommands) {
		if rest, ok := strings.CutPrefix(command, typed); ok && !strings.Contains(rest, " ") {
			words = append(words, rest)
		}
	}

	for _, match := range usageFlag.FindAllStringSubmatch(t.commandUsage(ctx, typed), -1) {
		words = append(words, match[1])
	}

	return strings.Join(words, " ")
}
