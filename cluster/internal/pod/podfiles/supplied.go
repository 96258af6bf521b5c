package podfiles

import (
	"context"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// Supplied is a file that an addon adds to a volume.
type Supplied struct {
	Volume string `json:"volume"`
	Path   string `json:"path"`
	Mode   *int   `json:"mode,omitempty"`
	Data   []byte `json:"data"` // nil: what the file has already, or nothing
	// Private gives the file to the user and the FSGroup that all containers have. If they have either, Mode is ignored
	// and nobody else may read the file. A kubelet treats tokens, trust bundles and certificates so.
	Private bool `json:"private,omitempty"`
}

// suppliedVolume has a directory of its own, so that Prepare, which comes before the addon, takes no file from a pod
// that is resumed.
type suppliedVolume struct {
	dir   string
	files map[string]file
}

// Supply adds files to the volumes of r, and makes the volumes that it lacks. They are kept as Secrets are. Call it in
// a step. update takes the same files with other data, and does nothing after the pod's Release.
func (f *Files) Supply(
	ctx context.Context, r *runner.Running, all []Supplied,
) (update func(context.Context, []Supplied) error, _ error) {
	p := new(r.Pod)
	root, err := f.privateDir(p, true)
	if err != nil {
		return nil, err
	}

	p.Volumes, r.Pod.Volumes = slices.Clone(p.Volumes), slices.Clone(p.Volumes)
	dirs := map[string]string{}
	maps.Copy(dirs, r.VolumeDirs)

	for _, s := range all {
		i := slices.IndexFunc(p.Volumes, func(v workload.Volume) bool { return v.Name == s.Volume })
		if added := (workload.Volume{Name: s.Volume}); i < 0 {
			i, p.Volumes, r.Pod.Volumes = len(p.Volumes), append(p.Volumes, added), append(r.Pod.Volumes, added)
		}
		shown := &r.Pod.Volumes[i] // with Files, runners mount it read-only
		shown.Files = append(slices.Clip(shown.Files), workload.FileSource{Path: s.Path})
		dirs[s.Volume] = filepath.Join(root, s.Volume+".supplied")
	}

	r.VolumeDirs = dirs
	followed := f.follow(p, dirs)
	write := func(ctx context.Context, all []Supplied, keepOld bool) error {
		followed.writing.Lock()
		followed.supplied = sortSupplied(p, dirs, all)
		followed.writing.Unlock()
		return f.writeVolumes(ctx, followed, keepOld)
	}

	return func(ctx context.Context, all []Supplied) error { return write(ctx, all, true) }, write(ctx, all, r.Resumed)
}

// SecretDir returns a directory for what an addon must keep of a pod as Secrets are kept. The names of its files need
// a dot, which no volume has.
func (f *Files) SecretDir(r *runner.Running) (string, error) {
	return f.privateDir(&r.Pod, true)
}

func sortSupplied(p *workload.Pod, dirs map[string]string, all []Supplied) map[string]suppliedVolume {
	volumes := map[string]suppliedVolume{}
	for _, s := range all {
		if volumes[s.Volume].files == nil {
			volumes[s.Volume] = suppliedVolume{dirs[s.Volume], map[string]file{}}
		}

		if s.Data == nil {
			s.Data, _ = os.ReadFile(filepath.Join(dirs[s.Volume], s.Path)) // a reboot has taken it
		}

		volumes[s.Volume].files[path.Clean(s.Path)] = s.fileFor(p)
	}

	return volumes
}

func (s Supplied) fileFor(p *workload.Pod) file {
	user := findCommonID(p, func(s workload.Security) *int { return s.User })
	group := findCommonID(p, func(s workload.Security) *int { return s.FSGroup })
	if !s.Private || user == nil && group == nil {
		return file{data: s.Data, mode: modeOf(p, s.Mode)}
	}

	return file{data: s.Data, mode: modeOf(p, new(0o600)), user: user}
}

// findCommonID returns nil unless all containers name the same ID.
func findCommonID(p *workload.Pod, idOf func(workload.Security) *int) *int {
	common := idOf(p.Security)
	for _, c := range p.AllContainers() {
		if id := idOf(c.Security); common == nil || id == nil || *id != *common {
			return nil
		}
	}
	return common
}
