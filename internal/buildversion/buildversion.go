// Package buildversion reports the version of the running program, for its command "version".
package buildversion

import (
	"fmt"
	"runtime"
	"runtime/debug"
)

// String returns the version of the program's main module, the version of Go and the platform, as in
// "v0.4.0 (go1.27.5, linux/amd64)".
//
// The go command records the version when it builds the program, so that "go install PROGRAM@VERSION" needs no flag.
// If the go command knew no version, as for a build in a clone, the version is "devel".
func String() string {
	info, _ := debug.ReadBuildInfo()

	return fmt.Sprintf("%s (%s, %s/%s)", mainVersion(info), runtime.Version(), runtime.GOOS, runtime.GOARCH)
}

func mainVersion(info *debug.BuildInfo) string {
	if info == nil || info.Main.Version == "" || info.Main.Version == "(devel)" {
		return "devel"
	}

	return info.Main.Version
}
