package container

import (
	"regexp"
	"slices"
	"strings"
)

// namespacedSysctls are the beginnings of the sysctls that belong to a network or an IPC namespace.
var namespacedSysctls = []string{"net.", "kernel.shm", "kernel.msg", "kernel.sem", "fs.mqueue."}

var sysctlPattern = regexp.MustCompile(`^[\w./-]+\*?$`)

// dottedSysctl turns the form with slashes, which Kubernetes accepts too, into the usual one.
func dottedSysctl(name string) string { return strings.ReplaceAll(name, "/", ".") }

// isNamespacedPattern reports whether an entry of Config.UnsafeSysctls matches no sysctl of the whole machine.
func isNamespacedPattern(pattern string) bool {
	return sysctlPattern.MatchString(pattern) && slices.ContainsFunc(namespacedSysctls, func(prefix string) bool {
		return strings.HasPrefix(dottedSysctl(pattern), prefix)
	})
}

// matchesSysctl reports whether one of the patterns is the name or, with a final "*", its beginning.
func matchesSysctl(patterns []string, name string) bool {
	name = dottedSysctl(name)
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		prefix, isPrefix := strings.CutSuffix(dottedSysctl(pattern), "*")
		return name == prefix || isPrefix && strings.HasPrefix(name, prefix)
	})
}
