package main

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"example.com/released/internal/check"
)

const cgroupRoot = "/sys/fs/cgroup"

// cgroupParents returns the directory in which a machine's cgroup is made, for each hierarchy by the names of its
// controllers. Version 2 has the empty name, and is left out on a machine with both versions, which crun refuses.
func cgroupParents() map[string]string {
	_, err := os.Stat(cgroupRoot + "/cgroup.controllers")
	if err == nil {
		// The caller's own cgroup has processes, and so cannot pass controllers on.
		return map[string]string{"": cgroupRoot}
	}

	parents := map[string]string{}
	for line := range strings.Lines(string(check.Must(os.ReadFile("/proc/self/cgroup")))) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3)
		if names := fields[1]; names != "" {
			parents[names] = filepath.Join(cgroupRoot, strings.TrimPrefix(names, "name="), fields[2])
		}
	}

	return parents
}

func makeCgroup(dir string) {
	check.Nil(os.Mkdir(dir, 0o755))

	// Without these settings, a cpuset of version 1 takes no process.
	for _, file := range []string{"cpuset.cpus", "cpuset.mems"} {
		inherited, err := os.ReadFile(filepath.Join(dir, "..", file))
		if err == nil && len(inherited) > 1 {
			check.Nil(os.WriteFile(filepath.Join(dir, file), inherited, 0))
		}
	}
}

// removeCgroups removes the cgroups of a site's machines.
func removeCgroups(site string) error {
	var dirs []string
	for _, parent := range cgroupParents() {
		for _, top := range check.Must(filepath.Glob(filepath.Join(parent, site+"-*"))) {
			_ = filepath.WalkDir(top, func(dir string, entry fs.DirEntry, err error) error {
				if err == nil && entry.IsDir() {
					dirs = append(dirs, dir)
				}

				return nil
			})
		}
	}

	var errs []error
	deadline := time.Now().Add(time.Minute)

	for _, dir := range slices.Backward(dirs) {
		err := os.Remove(dir)
		for errors.Is(err, syscall.EBUSY) && time.Now().Before(deadline) { // a process has yet to end
			time.Sleep(10 * time.Millisecond)
			err = os.Remove(dir)
		}

		errs = append(errs, err)
	}

	return errors.Join(errs...)
}
