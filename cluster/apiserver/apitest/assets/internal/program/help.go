package program

import (
	"fmt"
	"os"
	"slices"
)

// help has no line that begins with a flag, since envtest passes some flags if it finds such lines.
const help = `This program of clusterparts stands in for the one that envtest starts.
Set KUBEBUILDER_ASSETS to its directory, and run your tests.

APITEST_CONTROLLERS   switches controllers on: GarbageCollection,Namespaces,Sets,Pods
APITEST_IGNORE_FLAGS  names flags to run without, with commas
APITEST_DETACH        if true, lets the program outlive the process that has started it

The flags: https://github.com/clusterparts/clusterparts/blob/main/cluster/apiserver/docs/envtest.md`

// envtest waits for --help before each start. This package has few imports, so it answers before Kubernetes' libraries
// are initialized, which takes most of the time to main.
func init() {
	if IsAskedFor("help") || slices.Contains(os.Args, "-h") {
		fmt.Println(help)
		os.Exit(0)
	}
}

// IsAskedFor reports whether the command line begins with a word such as "version", or has it as a flag.
func IsAskedFor(word string) bool {
	return slices.Index(os.Args, word) == 1 || slices.Contains(os.Args, "--"+word) || slices.Contains(os.Args, "-"+word)
}
