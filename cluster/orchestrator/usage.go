package orchestrator

import (
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
)

// printUsage describes a command, or lists all commands if the command is nil.
func (p *program) printUsage(w io.Writer, command *Command) {
	if command == nil {
		p.listCommands(w)
		return
	}

	fmt.Fprintf(w, "usage: %s %s [flags] %s\n\n", p.Name, p.typedName(command), command.Arguments)

	flags, _ := command.ownFlags()
	p.defineCommonFlags(flags, new(commonFlags))
	flags.SetOutput(w)
	flags.PrintDefaults()
}

func (p *program) listCommands(w io.Writer) {
	table := newTable(w)
	fmt.Fprintf(table, "usage: %s COMMAND [flags]; -h after a command lists its flags\n\n", p.Name)

	for _, commands := range [][]Command{p.Commands, p.builtins} {
		for i := range commands {
			command := &commands[i]
			fmt.Fprintf(table, "  %s %s\t%s\n", p.typedName(command), command.Arguments, command.Summary)
		}
	}

	_ = table.Flush() // there is nowhere else to report to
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
