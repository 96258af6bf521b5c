package main

import (
	"flag"
	"fmt"
	"os"
	"runtime/debug"
)

const usage = `usage: shards [flags]

Runs one copy of a service that counts over HTTP. The copies divide the counters among themselves.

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
			fmt.Println("shards", info.Main.Version, info.GoVersion)
		}
		os.Exit(0)
	}
}
