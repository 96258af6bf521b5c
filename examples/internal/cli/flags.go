package cli

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"strings"
)

// Parse is f.Parse, but takes flags before, between and after the arguments. "-", negative numbers and everything after
// "--" are arguments. For -h it prints the usage and returns flag.ErrHelp; any other error is the caller's to print.
func Parse(f *flag.FlagSet, args []string) error { return ParseBeforeCommand(f, args, math.MaxInt) }

// ParseBeforeCommand is like Parse for a tool that runs another program: the argument that follows the tool's own
// ownArgs ones names that program, and all after it stays as it is.
func ParseBeforeCommand(f *flag.FlagSet, args []string, ownArgs int) error {
	flags, positional := separateFlags(f, args, ownArgs)
	usage, output := f.Usage, f.Output()
	f.Usage = func() {}
	f.SetOutput(io.Discard)
	err := f.Parse(flags)
	f.Usage = usage
	f.SetOutput(output)

	switch {
	case errors.Is(err, flag.ErrHelp):
		f.Usage()
		return err
	case err != nil:
		return fmt.Errorf("%w; -h lists the flags", err)
	}

	return f.Parse(append([]string{"--"}, positional...))
}

func separateFlags(f *flag.FlagSet, args []string, ownArgs int) (flags, positional []string) {
	for len(args) > 0 && len(positional) <= ownArgs {
		arg := args[0]
		args = args[1:]
		switch {
		case arg == "--":
			return flags, append(positional, args...)
		case len(arg) < 2 || arg[0] != '-' || ('0' <= arg[1] && arg[1] <= '9'):
			positional = append(positional, arg)
		case len(args) > 0 && takesValue(f.Lookup(strings.TrimLeft(arg, "-"))):
			flags, args = append(flags, arg, args[0]), args[1:]
		default:
			flags = append(flags, arg)
		}
	}

	return flags, append(positional, args...)
}

func takesValue(f *flag.Flag) bool {
	if f == nil {
		return false
	}
	boolean, ok := f.Value.(interface{ IsBoolFlag() bool })
	return !ok || !boolean.IsBoolFlag()
}

// OutputFlag declares -o text|json and its short form -json. shape describes the JSON, as in "one object per pod".
func OutputFlag(f *flag.FlagSet, asJSON *bool, shape string) {
	f.BoolVar(asJSON, "json", false, "the same as -o json")
	f.Func("o", "output `format`: text, or json for "+shape, func(format string) error {
		if format != "text" && format != "json" {
			return errors.New("must be text or json")
		}
		*asJSON = format == "json"
		return nil
	})
}
