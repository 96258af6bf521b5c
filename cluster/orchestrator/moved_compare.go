package orchestrator

import (
	"encoding/json"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
)

// dataDirs are patterns of the directories whose files a node cannot make anew.
var dataDirs = []string{"claims", "volumes", "pods/*/pod.volumes", storeDir}

// findFlawOfCopy returns the end of a sentence, or "".
func findFlawOfCopy(dir, original string) string {
	own, theirs, successor := readUse(dir), readUse(original), readSuccessor(original)
	switch {
	case findNodeProcess(original) != 0:
		return "whose node is running"
	case own.ID == "" || own.Count > theirs.Count:
		return ""
	case successor != "" && successor != resolveLinks(dir):
		return "whose node has since moved to " + successor
	case own.Count < theirs.Count || hasRunningContainers(original):
		return "which was still in use after the copy"
	case !hasSameMetadata(filepath.Join(dir, useFile), filepath.Join(original, useFile)):
		return "and has lost the owners or the extended attributes of its files"
	}

	// The counts show neither an interrupted copy, nor what was written between the copy and a reboot.
	if name := findUncopiedFile(dir, original); name != "" {
		return "and lacks the latest version of " + name
	}

	return ""
}

func hasRunningContainers(dir string) bool {
	return slices.ContainsFunc(globIn(dir, containersDir+"/pods/*/*/process.json"), func(file string) bool {
		var process struct {
			PID   int
			Start string
		}
		data, err := os.ReadFile(file)
		if err != nil || json.Unmarshal(data, &process) != nil {
			return false
		}

		stat := procfs.ReadStat(process.PID)
		return stat.Start != "" && stat.Start == process.Start && !stat.HasEnded()
	})
}

// findUncopiedFile returns the first file of dataDirs that a copy lacks or has in an earlier state, or "". It reads no
// content, and skips what the original cannot give, since a failing disk is a reason to move.
func findUncopiedFile(dir, original string) (found string) {
	compare := func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return nil //nolint:nilerr // it could not be copied either
		}

		name, _ := filepath.Rel(original, path) // the path begins with original
		if theirs, err := entry.Info(); err == nil && !isUpToDate(filepath.Join(dir, name), theirs) {
			found = name
			return fs.SkipAll
		}
		return nil
	}

	for _, pattern := range dataDirs {
		for _, root := range globIn(original, pattern) {
			_ = filepath.WalkDir(root+"/", compare) // with the slash it follows a link to another disk
			if found != "" {
				return found
			}
		}
	}

	return ""
}

func isUpToDate(copied string, original fs.FileInfo) bool {
	own, err := os.Lstat(copied)
	if err != nil {
		return false
	}

	written := original.ModTime().Truncate(time.Microsecond)
	if own.ModTime().Nanosecond() == 0 { // tar keeps only the seconds
		written = written.Truncate(time.Second)
	}

	return own.Size() >= original.Size() && !own.ModTime().Before(written)
}
