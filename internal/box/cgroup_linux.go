package box

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/statfs"
)

const (
	cgroupRoot = "/sys/fs/cgroup"
	// The child in which a box's programs begin, since in version 2 only an empty cgroup passes controllers on.
	programs = "programs"
)

// cgroup has a box's directory for each hierarchy, by the names of its controllers. Version 2 has the empty name.
type cgroup map[string]string

func (c *cgroup) make() error {
	name := "clusterparts-box-" + rand.Text()[:8]
	own, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return err
	}

	system, err := statfs.OfPath(cgroupRoot)
	if err != nil {
		return fmt.Errorf("reading the type of %s: %w", cgroupRoot, err)
	}

	*c = cgroup{}
	for line := range strings.Lines(string(own)) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3)
		names := fields[1]
		if system.Type == unix.CGROUP2_SUPER_MAGIC {
			// The caller's own has processes, and so no controllers to give.
			(*c)[""] = filepath.Join(cgroupRoot, name)
		} else if names != "" {
			(*c)[names] = filepath.Join(cgroupRoot, strings.TrimPrefix(names, "name="), fields[2], name)
		}
	}

	for _, dir := range *c {
		if err := makeCgroup(dir); err != nil {
			return err
		}
		if err := makeCgroup(filepath.Join(dir, programs)); err != nil {
			return err
		}
	}

	return nil
}

func makeCgroup(dir string) error {
	err := os.Mkdir(dir, 0o755)
	for _, file := range []string{"cpuset.cpus", "cpuset.mems"} {
		// Without them, a cpuset of version 1 takes no process.
		if parents, _ := os.ReadFile(filepath.Join(dir, "..", file)); err == nil && len(parents) > 1 {
			err = os.WriteFile(filepath.Join(dir, file), parents, 0)
		}
	}
	return err
}

func (c cgroup) hierarchies() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(c)), func(names string) bool { return names == "" })
}

func (c cgroup) adopt(pid int, child string) (err error) {
	for _, dir := range c {
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, child, "cgroup.procs"), []byte(strconv.Itoa(pid)), 0))
	}
	return err
}

// settle moves the processes that have booted the box out of its top cgroup.
func (c cgroup) settle() error {
	for _, dir := range c {
		pids, err := readPIDs(dir)
		for _, pid := range pids {
			err = errors.Join(err, c.adopt(pid, programs))
		}
		return err
	}
	return nil
}

func readPIDs(dir string) (pids []int, err error) {
	text, err := os.ReadFile(filepath.Join(dir, "cgroup.procs"))
	for word := range strings.FieldsSeq(string(text)) {
		pid, _ := strconv.Atoi(word)
		pids = append(pids, pid)
	}
	return pids, err
}

// tree returns a cgroup and all within it, parents first.
func tree(top string) (dirs []string) {
	_ = filepath.WalkDir(top, func(dir string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() { // it may just have been removed
			dirs = append(dirs, dir)
		}
		return nil
	})
	return dirs
}

func (c cgroup) remove() (errs error) {
	deadline := time.Now().Add(time.Minute)
	for _, top := range c {
		for _, dir := range slices.Backward(tree(top)) {
			err := os.Remove(dir)
			for ; errors.Is(err, unix.EBUSY) && time.Now().Before(deadline); err = os.Remove(dir) {
				// A process has yet to leave it.
				time.Sleep(10 * time.Millisecond)
			}
			errs = errors.Join(errs, err)
		}
	}

	return errs
}

// dirOf returns the box's directory in the hierarchy of a controller.
func (c cgroup) dirOf(controller string) string {
	for names, dir := range c {
		if slices.Contains(strings.Split(names, ","), controller) {
			return dir
		}
	}
	return c[""]
}

// CPU returns the processor time of all that has run in the box.
func (b *Box) CPU() (time.Duration, error) {
	file, format, unit := "cpuacct.usage", "%d", time.Nanosecond
	if b.cgroup[""] != "" {
		file, format, unit = "cpu.stat", "usage_usec %d", time.Microsecond
	}

	var used time.Duration
	text, err := os.ReadFile(filepath.Join(b.cgroup.dirOf("cpuacct"), file))
	if err == nil {
		_, err = fmt.Sscanf(string(text), format, &used)
	}

	return used * unit, err
}

// PIDs returns the processes of the box, by the caller's numbers.
func (b *Box) PIDs() (all []int) {
	for _, dir := range tree(b.cgroup.dirOf("cpuacct")) {
		pids, _ := readPIDs(dir) // it may just have been removed
		all = append(all, pids...)
	}
	return all
}
