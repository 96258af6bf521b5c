// Command gate does the parts of .ci/run that are too much for a shell. It runs in the root of the repository.
//
//	gate api                        compares the exported API with that of the last release
//	gate examples                   type-checks the examples of the last release against the working tree
//	gate affected [BASE]            lists the packages that the changes since a commit can affect, or all
//	gate edited [BASE]              lists the packages whose Go files have changed since a commit, or all
//	gate shards DIR                 divides the tests of a package into runs under the race detector
//	gate seeded DIR                 prints the -run pattern for the tests of a package that take seeds
//	gate vet OS/ARCH PACKAGE...     go vet for another system, without compiling for it
//	gate report FILE                prints the output of go test -json as go test would, and adds the results to FILE
//	gate summary FILE...            counts the results in such files, and lists the skipped and the failed tests
//	gate ran FILE [PATTERN...]      checks that a test has passed for each alternative of these -run patterns
//	gate lacks FILE                 prints what the machine lacks, if no test has failed for another reason
package main

import (
	"errors"
	"fmt"
	"os"
	"strings"
)

func main() {
	err := run(os.Args[1:])
	if errors.Is(err, errSkipped) {
		fmt.Println(err)
		os.Exit(notRunStatus)
	}

	if err != nil {
		fmt.Fprintln(os.Stderr, "gate:", err)
		os.Exit(1)
	}
}

var errUsage = errors.New("usage: see `go doc -C .ci/gate`")

func run(args []string) error {
	if len(args) == 0 {
		return errUsage
	}

	switch command, args := args[0], args[1:]; {
	case command == "api" && len(args) == 0:
		return checkAPI(os.Stdout)
	case command == "examples" && len(args) == 0:
		return checkExamples(os.Stdout)
	case command == "affected" && len(args) <= 1:
		return printPackages(os.Stdout, strings.Join(args, ""), graph.affected)
	case command == "edited" && len(args) <= 1:
		return printPackages(os.Stdout, strings.Join(args, ""), graph.edited)
	case command == "shards" && len(args) == 1:
		return printShards(os.Stdout, os.DirFS(args[0]))
	case command == "seeded" && len(args) == 1:
		return printSeeded(os.Stdout, os.DirFS(args[0]))
	case command == "vet" && len(args) >= 2:
		return vetFor(os.Stdout, ".", args[0], args[1:])
	case command == "report" && len(args) == 1:
		return report(os.Stdout, os.Stdin, args[0])
	case command == "ran" && len(args) >= 1:
		return checkRan(args[0], args[1:])
	case command == "lacks" && len(args) == 1:
		return printLacks(os.Stdout, args[0])
	case command == "summary":
		return summarize(os.Stdout, args, os.Getenv("CI") != "")
	}

	return errUsage
}
