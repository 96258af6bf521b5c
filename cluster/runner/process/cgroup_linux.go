package process

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/cgroupfs"
)

// cgroup is the directory of a cgroup, or empty. The shim stays outside one that can have limits, so that they cannot
// kill it or hold up its watchdog.
type cgroup string

func (c cgroup) dir() cgroupfs.Dir { return cgroupfs.Dir(c) }

const cgroupLink = "cgroup" // in the pod's directory; it is made before the cgroup, so that no crash can lose one

// createCgroup makes the cgroup for a run where the machine allows it, and returns the limits that it enforces.
func (s *processRun) createCgroup() (group cgroup, limits []string, err error) {
	own := cgroupfs.Own()
	parent := cmp.Or(s.Cgroup, string(own.PodsUnit()))
	if parent == "" && len(s.pod.Limits) > 0 {
		parent = defaultCgroup
	}
	if parent == "" {
		return s.makePlainCgroup(own), nil, nil
	}

	limits, err = prepareParentCgroup(cgroupfs.Dir(parent), own)
	if err == nil {
		group, err = s.makeCgroup(parent, "")
	}

	if err != nil && s.Cgroup != "" {
		return "", nil, &clusterparts.FieldError{
			Object: "cluster.Processes",
			Path:   "Cgroup",
			Reason: "cannot be used: " + err.Error(),
		}
	}

	if err != nil {
		s.warnUnenforced(nil, err.Error())
		return s.makePlainCgroup(own), nil, nil
	}

	s.warnUnenforced(limits, "the cgroup "+parent+" has no controller for it")
	if err := group.applyLimits(s.pod.Limits, s.pod.Requests, limits); err != nil {
		return "", nil, errors.Join(fmt.Errorf("cluster: setting the pod's limits: %w", err), group.destroy())
	}

	return group, limits, nil
}

// makePlainCgroup makes one that only holds the pod's processes together. Being within the node's, it changes nothing
// for whoever has started the node.
func (s *processRun) makePlainCgroup(own cgroupfs.Dir) cgroup {
	if own == "" {
		return ""
	}
	sweepOwnCgroup()
	group, _ := s.makeCgroup(string(own), plainPrefix) // an ordinary user gets none
	return group
}

func (c cgroup) isPlain() bool { return strings.HasPrefix(filepath.Base(string(c)), plainPrefix) }

func (s *processRun) makeCgroup(parent, prefix string) (cgroup, error) {
	// The name is new each time, so that it is no other node's and no earlier run's.
	name, link := s.pod.Namespace+"_"+s.pod.Name, filepath.Join(s.pod.StateDir, cgroupLink)
	dir := filepath.Join(parent, prefix+name[:min(len(name), 200)]+"_"+rand.Text()[:10])
	if err := ignoreNotExist(os.Remove(link)); err != nil {
		return "", fmt.Errorf("forgetting the pod's last cgroup: %w", err)
	}
	if err := os.Symlink(dir, link); err != nil {
		return "", fmt.Errorf("recording the pod's cgroup: %w", err)
	}

	if err := os.Mkdir(dir, 0o755); err != nil {
		return "", errors.Join(err, os.Remove(link))
	}
	return cgroup(dir), nil
}

// enforcedLimits is for the cgroup of a pod that was found again.
func (c cgroup) enforcedLimits() (limits []string) {
	for _, name := range []string{"cpu", "memory", "pids"} {
		if words := c.dir().Words(name + ".max"); len(words) > 0 && words[0] != "max" {
			limits = append(limits, name)
		}
	}
	return limits
}

// startWithin starts cmd in the cgroup, which saves the milliseconds of a move. Before Linux 5.7 it starts it outside.
func (c cgroup) startWithin(cmd *exec.Cmd) (within bool, err error) {
	if c != "" && !cmd.SysProcAttr.UseCgroupFD {
		if dir, err := os.Open(string(c)); err == nil {
			defer dir.Close()
			attributes := *cmd.SysProcAttr
			attributes.UseCgroupFD, attributes.CgroupFD = true, int(dir.Fd())
			attempt := &exec.Cmd{ // a Cmd cannot be started twice
				Path:        cmd.Path,
				Args:        cmd.Args,
				Env:         cmd.Env,
				Dir:         cmd.Dir,
				Stdin:       cmd.Stdin,
				Stdout:      cmd.Stdout,
				Stderr:      cmd.Stderr,
				ExtraFiles:  cmd.ExtraFiles,
				SysProcAttr: &attributes,
			}

			if attempt.Start() == nil {
				cmd.Process = attempt.Process
				return true, nil
			}
		}
	}

	return false, startCommand(cmd)
}

// lastCgroup returns the cgroup that was last made for the pod in that directory. It may be gone.
func lastCgroup(dir string) cgroup {
	target, _ := os.Readlink(filepath.Join(dir, cgroupLink))
	return cgroup(target)
}

// applyLimits takes a limit of 0 for none, as Kubernetes does.
func (c cgroup) applyLimits(limits, requests map[string]int64, controllers []string) error {
	settings := map[string]string{"memory.oom.group": "1"} // a pod that has lost one of its processes is not whole
	if millicores := limits["cpu"]; millicores > 0 {
		settings["cpu.max"] = fmt.Sprint(cgroupfs.CPUQuota(millicores), cgroupfs.CPUPeriod)
	}
	if millicores := cmp.Or(requests["cpu"], limits["cpu"]); millicores > 0 { // one core has the default weight
		settings["cpu.weight"] = fmt.Sprint(min(max(millicores/10, 1), 10_000))
	}
	if bytes := limits["memory"]; bytes > 0 {
		settings["memory.max"], settings["memory.swap.max"] = fmt.Sprint(bytes), "0"
	}

	if count := limits["pids"]; count > 0 {
		settings["pids.max"] = fmt.Sprint(min(count, cgroupfs.MaxPIDs))
	}

	for _, file := range slices.Sorted(maps.Keys(settings)) {
		if controller, _, _ := strings.Cut(file, "."); slices.Contains(controllers, controller) {
			err := c.dir().Write(file, settings[file])
			optional := file == "memory.swap.max" || file == "memory.oom.group"
			if err != nil && !(optional && errors.Is(err, fs.ErrNotExist)) {
				return err
			}
		}
	}

	return nil
}

func (c cgroup) addProcess(pid int) error {
	if c == "" {
		return nil
	}
	if err := c.dir().Add(pid); err != nil {
		return fmt.Errorf("cluster: moving the process into its cgroup: %w", err)
	}
	return nil
}

// openKillFile returns the null device without a cgroup, and before Linux 5.14.
func (c cgroup) openKillFile() (*os.File, error) {
	if c != "" {
		if f, err := os.OpenFile(filepath.Join(string(c), "cgroup.kill"), os.O_WRONLY, 0); err == nil {
			return f, nil
		}
	}
	return os.OpenFile(os.DevNull, os.O_WRONLY, 0)
}

func (c cgroup) wasOOMKilled() bool { return c.dir().WasOOMKilled() }

// destroy fails while the processes that it has killed are there. The path comes from a link, so it may be no cgroup.
func (c cgroup) destroy() error {
	if !c.dir().IsV2() {
		return nil
	}
	return c.dir().Destroy()
}
