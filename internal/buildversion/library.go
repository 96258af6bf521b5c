package buildversion

import "runtime/debug"

const libraryPath = "github.com/clusterparts/clusterparts"

// Library returns the version of this library in the running program, or "devel".
func Library() string {
	info, _ := debug.ReadBuildInfo()
	if info == nil || info.Main.Path == libraryPath {
		return mainVersion(info)
	}

	for _, dependency := range info.Deps {
		if dependency.Path == libraryPath && dependency.Replace == nil {
			return mainVersion(&debug.BuildInfo{Main: *dependency})
		}
	}

	return mainVersion(nil)
}
