package main

import (
	"flag"
	"fmt"
	"os"
	"runtime/debug"
)

const usage = `usage: tickets [flags]

Runs one copy of a service that hands out consecutive numbers.

`

// parseCommandLine is flag.Parse, but also answers the questions for help and for the version, and exits then.
func parseCommandLine() {
	wantsVersion := flag.Bool("version", false, "print the version")
	flag.Usage = func() {
		fmt.Fprint(flag.CommandLine.Output(), usage)
		flag.PrintDefaults()
	}
	flag.Parse()

	switch {
	case flag.Arg(0) == "help":
		flag.CommandLine.SetOutput(os.Stdout)
		flag.Usage()
		os.Exit(0)
	case flag.Arg(0) == "version" || *wantsVersion:
		if info, ok := debug.ReadBuildInfo(); ok {
			fmt.Println("tickets", info.Main.Version, info.GoVersion)
		}
		os.Exit(0)
	case flag.NArg() > 0: // the flags after it would be ignored
		fmt.Fprintf(os.Stderr, "tickets: unexpected argument %q; lists have commas and no spaces\n", flag.Arg(0))
		os.Exit(2)
	}
}
