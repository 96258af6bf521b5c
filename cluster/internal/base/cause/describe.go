package cause

import (
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/errortext"
)

var packageNames = []string{
	"apiserver", "cluster", "clusterparts", "container", "csi", "image", "ingress", "loadbalancer", "membership",
	"mover", "netpolicy", "openapi", "raftstore", "scheduler", "service", "table", "uninstall", "wal", "workload",
}

// Describe returns the text of an error for people who do not know our packages. The error, and each error that it
// wraps, loses the name of the package with which Go's errors begin.
func Describe(err error) string {
	return errortext.Render(err, func(_ error, text string) string { return TrimPackage(text) })
}

// TrimPackage returns the text of one error without the name of our package that it begins with.
func TrimPackage(text string) string {
	if name, rest, found := strings.Cut(text, ": "); found && slices.Contains(packageNames, name) {
		return rest
	}
	return text
}
