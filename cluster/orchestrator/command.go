package orchestrator

import (
	"context"
	"flag"
	"fmt"
	"io"
	"regexp"
	"strings"

	"github.com/clusterparts/clusterparts/internal/validation"
)

// Command is a command of the program. A command has a part that runs in the caller's process, a part that runs in the
// node on the same machine, or both. The error of either part is printed, and gives the exit code 1.
type Command struct {
	// Name is one or more words with single spaces between them, such as "room list". A word has lower-case letters,
	// digits and hyphens, with a letter first. The first word must not be "builtin", "help" or "h". Of the names that
	// match a command line, the longest is chosen. Required.
	Name string

	// Arguments names the arguments, such as "ROOM [PLAYER...]". The names in brackets are optional, and come last. The
	// last name may end in "...", and then takes any further arguments, including all that follow "--". The number of
	// arguments is checked before the command runs. Default: the command takes no arguments.
	Arguments string

	// Summary is the command's line in the list of commands, such as "list the rooms". The command's own help
	// shows it too. Required.
	Summary string

	// Flags defines the command's flags, and returns the value that receives them, which becomes Call.Flags. Flags is
	// called anew for each command line, also in the node and for usage texts, so it must make a new value each time
	// and do nothing else. If the value has a method "Validate() error", an error of that method makes the command line
	// wrong. This package adds the flags -config and -dir to each command, and will never add others.
	// Default: only -config and -dir.
	Flags func(*flag.FlagSet) any

	// Run is the part in the caller's process. Run can read the caller's files, needs no running node, and can call
	// [Call.AskNode]. Default: call AskNode without input, and print the node's output.
	Run func(ctx context.Context, call *Call) error

	// Serve is the part in the running node, which only root can reach. The node waits up to 10 s to be ready before it
	// calls Serve. The context ends when the caller goes away, or 30 s after the node has stopped. Calls are
	// concurrent, and a panic counts as an error. A command needs Run, Serve or both.
	Serve func(ctx context.Context, call *Call, node *Node) error

	// OnWorkers allows Serve on a worker, whose Node has no Store and no API. Default: a worker tells the caller to run
	// the command on a server.
	OnWorkers bool

	// SavesPods marks a command that saves the kept files of all pods on the node that its argument names. The built-in
	// commands advise it where such files keep a node in the cluster.
	SavesPods bool

	heading string // in the list of commands

	withoutSettings bool // it must work whatever the settings file has
	needsMajority   bool // Serve fails within 5 s without one
	beforeReady     bool // Serve does not wait for the node

	adviceWithoutMajority string // a sentence for the end of that failure
}

// Call is one run of a [Command]. Run and Serve each get a Call of their own, parsed from the same command line.
type Call struct {
	// Args are the arguments, without the command's name and flags.
	Args []string
	// Flags is the value that Command.Flags has returned, with the flags of this call. Flags is nil without
	// Command.Flags.
	Flags any
	// Dir is the absolute path of the node's directory, which may not exist yet. Keep files of your own in its
	// subdirectory "custom", which this package never uses.
	Dir string

	// Stdin and Stdout are the process's streams in Run. In Serve they are the input and output of [Call.AskNode].
	Stdin  io.Reader
	Stdout io.Writer
	// Stderr is the standard error of the process, which in Serve is the node's process.
	Stderr io.Writer

	program  *program
	command  *Command // nil if the line names none
	group    string   // without a command: the line's first words, if some commands begin with them
	line     []string
	common   commonFlags
	settings *settings
}

var (
	commandName  = regexp.MustCompile(`^[a-z][a-z0-9-]*( [a-z][a-z0-9-]*)*$`)
	argumentList = regexp.MustCompile(`^([^][ ]+ )*(\[[^][ ]+\] )*$`) // with a space after each name
)

func (c *Command) validate(errs *validation.FieldErrors, path string) {
	firstWord, _, _ := strings.Cut(c.Name, " ")
	if !commandName.MatchString(c.Name) {
		errs.Addf(path+"Name", "is %.40q; must be words of lower-case letters, digits and hyphens", c.Name)
	} else if firstWord == builtinWord || isHelpWord(firstWord) {
		errs.Addf(path+"Name", "begins with %q, which is reserved", firstWord)
	}

	if c.Arguments != "" && !argumentList.MatchString(c.Arguments+" ") {
		errs.Addf(path+"Arguments", "is %.40q; must be names, with the optional ones last and in brackets", c.Arguments)
	} else if strings.Contains(c.Arguments, "... ") || strings.Contains(c.Arguments, "...] ") {
		errs.Addf(path+"Arguments", `is %.40q; only the last name may end in "..."`, c.Arguments)
	}

	if c.Summary == "" {
		errs.Add(path+"Summary", "is required")
	}
	if c.Run == nil && c.Serve == nil {
		errs.Add(path+"Run", "or Serve is required")
	}

	flags, _ := c.ownFlags()
	for _, name := range []string{configFlag, dirFlag} {
		if flags.Lookup(name) != nil {
			errs.Addf(path+"Flags", "defines -%s, which each command has already", name)
		}
	}
}

// ownFlags returns a new set with the command's own flags, and the value that receives them.
func (c *Command) ownFlags() (*flag.FlagSet, any) {
	flags := flag.NewFlagSet(c.Name, flag.ContinueOnError)
	flags.SetOutput(io.Discard)
	if c.Flags == nil {
		return flags, nil
	}
	return flags, c.Flags(flags)
}

func (c *Call) setStreams(stdin io.Reader, stdout, stderr io.Writer) {
	if stdin == nil {
		stdin = strings.NewReader("")
	}

	c.Stdin = stdin
	c.Stdout = stdout
	c.Stderr = stderr
}

func (c *Call) setSettings(s *settings) {
	c.settings = s
	c.Dir = s.Dir
}

// run is the call's part in the caller's process.
func (c *Call) run(ctx context.Context) error {
	if !c.command.withoutSettings {
		s, err := c.program.loadSettings(c.common)
		if err != nil {
			return err
		}
		c.setSettings(s)
	}

	if c.command.Run == nil {
		return c.AskNode(ctx, nil, c.Stdout)
	}

	return c.command.Run(ctx, c)
}

func (c *Call) printf(format string, args ...any) error {
	_, err := fmt.Fprintf(c.Stdout, format, args...)
	return err
}
