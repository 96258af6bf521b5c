package assign

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/clusterparts/clusterparts/cluster/container/device"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	recordName    = "devices.json"   // in a pod's directory
	knownName     = "resources.json" // in Config.Dir
	formatVersion = 1
)

// record says which devices a pod holds. It is on disk before a container gets them.
type record struct {
	path string

	Version     int          `json:"version"`
	Assignments []assignment `json:"assignments"`
}

// assignment is the devices of one resource for one container.
type assignment struct {
	Container string   `json:"container"`
	Resource  string   `json:"resource"`
	IDs       []string `json:"ids"`

	// Allocated means that the container may have used the devices. Edits are the result of Resource.Allocate in Boot.
	Allocated bool         `json:"allocated,omitempty"`
	Boot      string       `json:"boot,omitempty"`
	Edits     device.Edits `json:"edits,omitzero"`
}

// readRecord returns an empty record for a pod without devices.
func readRecord(path string) (*record, error) {
	rec := &record{path: path}
	if err := readFile(path, rec); err != nil {
		return nil, fmt.Errorf("reading which devices a pod holds: %w", err)
	}
	return rec, nil
}

func (r *record) write() error {
	r.Version = formatVersion
	if err := writeFile(r.path, r); err != nil {
		return fmt.Errorf("recording the pod's devices: %w", err)
	}
	return nil
}

func (r *record) find(container, resource string) *assignment {
	for i, a := range r.Assignments {
		if a.Container == container && a.Resource == resource {
			return &r.Assignments[i]
		}
	}
	return nil
}

func (r *record) listIDs(resource string) (ids []string) {
	for _, a := range r.Assignments {
		if a.Resource == resource {
			ids = append(ids, a.IDs...)
		}
	}
	return ids
}

// dropUnusable forgets the devices of a resource if one has failed before any container has used them, so that the pod
// gets others.
func (r *record) dropUnusable(resource device.Resource) {
	isUsed := func(a assignment) bool { return a.Resource == resource.Name && a.Allocated }
	hasFailed := func(id string) bool {
		d, found := findDevice(resource, id)
		return !found || d.Unhealthy
	}

	if !slices.ContainsFunc(r.Assignments, isUsed) && slices.ContainsFunc(r.listIDs(resource.Name), hasFailed) {
		r.Assignments = slices.DeleteFunc(r.Assignments, func(a assignment) bool { return a.Resource == resource.Name })
	}
}

// listHeldByOthers returns the IDs by resource. A record that cannot be read may hold any device, and so is an error.
func (a *Assigner) listHeldByOthers(podID string) (map[string]map[string]bool, error) {
	pods, err := os.ReadDir(a.cfg.PodsDir)
	if err != nil {
		return nil, fmt.Errorf("listing the pods that hold devices: %w", err)
	}

	held := map[string]map[string]bool{}
	for _, pod := range pods {
		if pod.Name() == podID {
			continue
		}

		rec, err := readRecord(a.recordFile(pod.Name()))
		if err != nil {
			return nil, err
		}

		for _, other := range rec.Assignments {
			if held[other.Resource] == nil {
				held[other.Resource] = map[string]bool{}
			}
			for _, id := range other.IDs {
				held[other.Resource][id] = true
			}
		}
	}

	return held, nil
}

// knownFile lists the resources that a node has ever had devices of.
type knownFile struct {
	Version   int      `json:"version"`
	Resources []string `json:"resources"`
}

func readKnown(dir string) (map[string]bool, error) {
	var file knownFile
	if err := readFile(filepath.Join(dir, knownName), &file); err != nil {
		return nil, err
	}

	known := map[string]bool{}
	for _, name := range file.Resources {
		known[name] = true
	}

	return known, nil
}

// remember adds the offered resources to the known ones.
func (a *Assigner) remember(offered map[string]device.Resource) error {
	a.mu.Lock()
	defer a.mu.Unlock()

	known := maps.Clone(a.known)
	for name := range offered {
		known[name] = true
	}
	if len(known) == len(a.known) {
		return nil
	}

	file := knownFile{Version: formatVersion, Resources: slices.Sorted(maps.Keys(known))}
	if err := writeFile(filepath.Join(a.cfg.Dir, knownName), file); err != nil {
		return fmt.Errorf("recording which devices the node has: %w", err)
	}

	a.known = known
	return nil
}

// readFile leaves value as it is if the file does not exist.
func readFile(path string, value any) error {
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return nil
	} else if err != nil {
		return err
	}

	var header struct{ Version int }
	if err := json.Unmarshal(data, &header); err != nil {
		return fmt.Errorf("%s is damaged: %w", path, err)
	}
	if header.Version != formatVersion {
		return fmt.Errorf("%s has format version %d, and this program reads %d: %w",
			path, header.Version, formatVersion, raftstore.ErrVersion)
	}

	if err := json.Unmarshal(data, value); err != nil {
		return fmt.Errorf("%s is damaged: %w", path, err)
	}

	return nil
}

// writeFile replaces a file so that a power cut leaves the old content or the new.
func writeFile(path string, value any) error {
	data, _ := json.Marshal(value) // plain fields
	return atomicfile.WriteSynced(path, data)
}
