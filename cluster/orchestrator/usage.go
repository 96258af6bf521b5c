package orchestrator

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"unicode"
	"unicode/utf8"
)

// printUsage describes the call's command, or lists its group, or all commands.
func (p *program) printUsage(w io.Writer, call *Call) {
	switch {
	case call.command != nil:
		p.describeCommand(w, call.command)
	case call.group != "":
		p.listGroup(w, call.group)
	default:
		p.listCommands(w)
	}
}

func (p *program) describeCommand(w io.Writer, command *Command) {
	fmt.Fprintf(w, "usage: %s %s [flags] %s\n\n", p.Name, p.typedName(command), command.Arguments)

	first, size := utf8.DecodeRuneInString(command.Summary)
	fmt.Fprintf(w, "%c%s.\n\n", unicode.ToUpper(first), strings.TrimSuffix(command.Summary[size:], "."))

	flags, _ := command.ownFlags()
	p.defineCommonFlags(flags, new(commonFlags))
	flags.SetOutput(w)
	flags.PrintDefaults()
}

func (p *program) listCommands(w io.Writer) {
	fmt.Fprintf(w, "usage: %s COMMAND [flags]\n", p.Name)

	table := newTable(w)
	last := ""
	for _, command := range p.allCommands() {
		if heading := cmp.Or(command.heading, "Commands of "+p.Name); heading != last {
			fmt.Fprintf(table, "\n%s:\n", heading)
			last = heading
		}
		p.listCommand(table, command)
	}

	p.endList(table)
}

func (p *program) listGroup(w io.Writer, group string) {
	fmt.Fprintf(w, "usage: %s %s COMMAND [flags]\n\n", p.Name, group)

	table := newTable(w)
	for _, command := range p.commandsOfGroup(group) {
		p.listCommand(table, command)
	}

	p.endList(table)
}

func (p *program) listCommand(table io.Writer, command *Command) {
	fmt.Fprintf(table, "  %s %s\t%s\n", p.typedName(command), command.Arguments, command.Summary)
}

func (p *program) endList(table *tabwriter.Writer) {
	fmt.Fprintf(table, "\n\"%s help COMMAND\" describes a command and its flags.\n", p.Name)
	_ = table.Flush() // there is nowhere else to report to
}

// allCommands has the program's own commands first.
func (p *program) allCommands() (all []*Command) {
	for _, commands := range [][]Command{p.Commands, p.builtins} {
		for i := range commands {
			all = append(all, &commands[i])
		}
	}
	return all
}

// commandsOfGroup returns the commands whose names go on after the group's words.
func (p *program) commandsOfGroup(group string) []*Command {
	return slices.DeleteFunc(p.allCommands(), func(command *Command) bool {
		return !strings.HasPrefix(p.typedName(command), group+" ")
	})
}

// typedName returns the words that select a command.
func (p *program) typedName(command *Command) string {
	found, _ := p.findCommand(strings.Fields(command.Name))
	if found != command {
		return builtinWord + " " + command.Name
	}
	return command.Name
}

func newTable(w io.Writer) *tabwriter.Writer { return tabwriter.NewWriter(w, 0, 0, 3, ' ', 0) }
