package cdi

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"tags.cncf.io/container-device-interface/pkg/cdi"
	"tags.cncf.io/container-device-interface/specs-go"

	"github.com/clusterparts/clusterparts/cluster/container/device"
	"github.com/clusterparts/clusterparts/internal/pasted/pastedyaml"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// files is the content of the directories at one moment.
type files struct {
	dirs    []string
	devices map[string]*cdi.Device // by full name
	faults  error                  // of the files that are left out
}

// readFiles does without the library's watch, which misses a directory that does not exist yet, and cannot be closed.
func readFiles(dirs []string) files {
	f := files{dirs: dirs, devices: map[string]*cdi.Device{}}

	// The library panics at a null in a list of edits.
	f.faults = retry.CatchPanic(func() error {
		cache, err := cdi.NewCache(cdi.WithSpecDirs(dirs...), cdi.WithAutoRefresh(false))
		if err != nil {
			return err
		}

		for _, name := range cache.ListDevices() {
			f.devices[name] = cache.GetDevice(name)
		}

		var faults []error
		byFile := cache.GetErrors()
		for _, file := range slices.Sorted(maps.Keys(byFile)) {
			faults = append(faults, explainFaults(file, byFile[file]))
		}

		return errors.Join(faults...)
	})

	return f
}

// explainFaults joins the library's errors about a file, unless pasted text is their cause.
func explainFaults(file string, faults []error) error {
	refusal := errors.Join(faults...)
	text, _ := os.ReadFile(file) // then the refusal says why
	if cause := pastedyaml.Check(text, nil); cause != nil {
		return fmt.Errorf("%s: %w", file, cause)
	}

	return pastedyaml.Check(text, refusal)
}

// stampFiles returns a text that changes with the files, since parsing a vendor's file takes milliseconds. A file that
// is new is not settled: a further change may leave its time as it is.
func stampFiles(dirs []string) (stamp string, isSettled bool) {
	var text strings.Builder
	isSettled = true
	for _, dir := range dirs {
		entries, err := os.ReadDir(dir)
		fmt.Fprintln(&text, dir, err)

		for _, entry := range entries {
			if info, err := os.Stat(path.Join(dir, entry.Name())); err == nil {
				fmt.Fprintln(&text, entry.Name(), info.Size(), info.Mode(), info.ModTime().UnixNano())
				isSettled = isSettled && time.Since(info.ModTime()).Abs() > readInterval
			}
		}
	}

	return text.String(), isSettled
}

// expand returns the edits of some devices, with those that each of their files has for all its devices.
func (f files) expand(names []string) (all device.Edits, err error) {
	var seen []*cdi.Spec
	for _, name := range names {
		d := f.devices[name]
		if d == nil {
			missing := fmt.Errorf("no file in %s has the CDI device %s", strings.Join(f.dirs, " or "), name)
			return device.Edits{}, errors.Join(missing, f.faults)
		}

		written := []specs.ContainerEdits{d.ContainerEdits}
		if file := d.GetSpec(); !slices.Contains(seen, file) {
			seen = append(seen, file)
			written = slices.Insert(written, 0, file.ContainerEdits)
		}

		for _, w := range written {
			edits, err := convertEdits(w)
			if err != nil {
				return device.Edits{}, fmt.Errorf("the CDI device %s in %s: %w", name, d.GetSpec().GetPath(), err)
			}
			all = all.Join(edits)
		}
	}

	return all, nil
}

// selectDevices returns the devices that patterns select, but for those in taken, and adds them to taken. The error
// says why some are unhealthy.
func (f files) selectDevices(patterns []string, taken *[]string) (selected []device.Device, faults error) {
	for _, name := range slices.Sorted(maps.Keys(f.devices)) {
		if !slices.ContainsFunc(patterns, func(pattern string) bool { return selectsDevice(pattern, name) }) {
			continue
		}

		d := f.devices[name]
		own, _ := json.Marshal(d.ContainerEdits) // plain fields
		identity := d.GetSpec().Kind + string(own)
		if slices.Contains(*taken, identity) {
			continue
		}
		*taken = append(*taken, identity)

		err := f.checkHealth(name)
		faults = errors.Join(faults, err)
		edits := device.Edits{CDI: []string{name}} // expanded at each start, since a new driver changes the file
		selected = append(selected, device.Device{ID: name, Unhealthy: err != nil, Edits: edits})
	}

	return selected, faults
}

func selectsDevice(pattern, name string) bool {
	matches, _ := path.Match(pattern, name) // the pattern is valid
	return pattern == name || matches && !strings.HasSuffix(name, "=all")
}

func (f files) checkHealth(name string) error {
	edits, err := f.expand([]string{name})
	if err != nil {
		return err
	}

	for _, node := range edits.Nodes {
		if _, err := os.Stat(cmp.Or(node.HostPath, node.Path)); err != nil && node.Type == "" {
			return fmt.Errorf("the CDI device %s: %w", name, err)
		}
	}

	return nil
}

// convertEdits refuses what a container would not get, since its device would not work.
func convertEdits(written specs.ContainerEdits) (device.Edits, error) {
	if written.IntelRdt != nil || len(written.NetDevices) > 0 {
		return device.Edits{}, fmt.Errorf("intelRdt and netDevices: %w", errors.ErrUnsupported)
	}

	edits := device.Edits{Env: map[string]string{}}
	for _, entry := range written.Env {
		name, value, _ := strings.Cut(entry, "=")
		edits.Env[name] = value
	}

	for _, n := range written.DeviceNodes {
		edits.Nodes = append(edits.Nodes, convertNode(n))
	}
	for _, m := range written.Mounts {
		mount := device.Mount{Path: m.ContainerPath, HostPath: m.HostPath, Options: m.Options}
		if m.Type != "bind" && m.Type != "none" {
			mount.Type = m.Type
		}
		edits.Mounts = append(edits.Mounts, mount)
	}

	for _, h := range written.Hooks {
		hook := device.Hook{Stage: h.HookName, Path: h.Path, Args: h.Args, Env: h.Env}
		if h.Timeout != nil {
			hook.Timeout = time.Duration(*h.Timeout) * time.Second
		}
		edits.Hooks = append(edits.Hooks, hook)
	}

	// CDI ignores the group of root.
	edits.Groups = slices.DeleteFunc(slices.Clone(written.AdditionalGIDs), func(id uint32) bool { return id == 0 })
	return edits, edits.Validate()
}

func convertNode(n *specs.DeviceNode) device.Node {
	node := device.Node{
		Path:     n.Path,
		HostPath: n.HostPath,
		Access:   cmp.Or(n.Permissions, "rwm"),
		User:     n.UID,
		Group:    n.GID,
	}
	if n.FileMode != nil {
		node.Mode = *n.FileMode
	}

	// Without a type or a major number, CDI asks the machine. "u" is an old name for a character device.
	if n.Type != "" && n.Major != 0 {
		node.Type, node.Major, node.Minor = strings.Replace(n.Type, "u", "c", 1), n.Major, n.Minor
	}

	return node
}
