package orchestrator

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
)

// builtinWord selects a built-in command that one of the program's commands hides, as it does in a shell.
const builtinWord = "builtin"

const (
	configFlag = "config"
	dirFlag    = "dir"
)

// commonFlags are those of all commands.
type commonFlags struct {
	settingsFile string
	dir          string
}

func isHelpWord(word string) bool {
	word = strings.TrimLeft(word, "-")
	return word == "help" || word == "h"
}

// parseCommandLine returns a call also with an error, for the usage of its command.
func (p *program) parseCommandLine(line []string) (*Call, error) {
	if len(line) > 0 && (line[0] == "--version" || line[0] == "-version") {
		line = slices.Concat([]string{"version"}, line[1:])
	}

	call := &Call{program: p, line: line}
	if len(line) == 0 || isHelpWord(line[0]) {
		return call, p.findHelpTopic(call)
	}

	command, rest := p.findCommand(line)
	if command == nil {
		return call, p.findGroup(call, line)
	}
	call.command = command

	flags, value := command.ownFlags()
	p.defineCommonFlags(flags, &call.common)
	call.Flags = value

	args, err := command.parseFlags(flags, rest)
	if err != nil {
		return call, err
	}
	if err := command.checkArguments(args); err != nil {
		return call, err
	}
	call.Args = args

	return call, validateValue(call.Flags)
}

// findHelpTopic notes the command or the group that follows "help". It returns flag.ErrHelp unless that is unknown.
func (p *program) findHelpTopic(call *Call) error {
	topic := slices.DeleteFunc(slices.Clone(call.line), isHelpWord)
	if len(topic) == 0 || strings.HasPrefix(topic[0], "-") {
		return flag.ErrHelp
	}

	call.command, _ = p.findCommand(topic)
	if call.command == nil {
		return p.findGroup(call, append(topic, "-h"))
	}

	return flag.ErrHelp
}

// findGroup is for a line that names no command. It notes the group that the line begins with, such as "token", and
// returns what is wrong with the line, or flag.ErrHelp.
func (p *program) findGroup(call *Call, line []string) error {
	n := 0
	for n < len(line) && len(p.commandsOfGroup(strings.Join(line[:n+1], " "))) > 0 {
		n++
	}
	call.group = strings.Join(line[:n], " ")

	switch rest := line[n:]; {
	case n == 0 || call.group == builtinWord:
		return fmt.Errorf("there is no command %.40q", strings.Join(line[:min(len(line), n+1)], " "))
	case len(rest) > 0 && isHelpWord(rest[0]):
		return flag.ErrHelp
	case len(rest) == 0 || strings.HasPrefix(rest[0], "-"):
		return fmt.Errorf("%q is a group of commands; choose one", call.group)
	default:
		return fmt.Errorf("there is no command %.40q", call.group+" "+rest[0])
	}
}

// findCommand returns the command that a line begins with, or nil, and the rest of the line.
func (p *program) findCommand(line []string) (*Command, []string) {
	if line[0] == builtinWord {
		return findLongestName(p.builtins, line[1:])
	}

	// Even a longer built-in name must not win: a later release could add "room list" to a program with "room NAME".
	if command, rest := findLongestName(p.Commands, line); command != nil {
		return command, rest
	}

	return findLongestName(p.builtins, line)
}

func findLongestName(commands []Command, line []string) (*Command, []string) {
	var found *Command
	longest := 0
	for i := range commands {
		words := strings.Fields(commands[i].Name)
		if len(words) > longest && len(words) <= len(line) && slices.Equal(line[:len(words)], words) {
			found = &commands[i]
			longest = len(words)
		}
	}

	return found, line[longest:]
}

func (p *program) defineCommonFlags(flags *flag.FlagSet, common *commonFlags) {
	flags.StringVar(&common.settingsFile, configFlag, os.Getenv(p.settingsVariable()),
		"the configuration `file`; without one, "+p.defaultSettingsFile()+" if it exists")
	flags.StringVar(&common.dir, dirFlag, "", "the node's `directory`, in place of that in the configuration")
}

// parseFlags returns the arguments. Flags may also follow arguments.
func (c *Command) parseFlags(flags *flag.FlagSet, words []string) ([]string, error) {
	var args []string
	for len(words) > 0 {
		if err := flags.Parse(words); err != nil {
			return nil, err
		}

		rest := flags.Args()
		parsed := words[:len(words)-len(rest)]
		hasEndedFlags := len(parsed) > 0 && parsed[len(parsed)-1] == "--"
		if len(rest) == 0 || hasEndedFlags && c.takesAnyNumber() {
			return append(args, rest...), nil
		}

		args = append(args, rest[0])
		words = rest[1:]
	}

	return args, nil
}

func (c *Command) takesAnyNumber() bool { return strings.Contains(c.Arguments, "...") }

func (c *Command) checkArguments(args []string) error {
	names := strings.Fields(c.Arguments)
	if len(args) < len(names) && !strings.HasPrefix(names[len(args)], "[") {
		return fmt.Errorf("%s is missing", names[len(args)])
	}
	if len(args) > len(names) && !c.takesAnyNumber() {
		return fmt.Errorf("unexpected argument %.40q", args[len(names)])
	}

	return nil
}
