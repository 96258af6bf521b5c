package volume

import (
	"reflect"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestVolumesThatOthersUseAreMarked(t *testing.T) {
	const once, many = workload.ReadWriteOnce, workload.ReadWriteMany
	read := func(source string) workload.PersistentVolume {
		v, _, err := workload.PersistentVolumeFromManifest([]byte(`{"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "v"},
			"spec": {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], ` + source + `,
			"nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [{"key": "a", "operator": "Exists"}]}]}}}}`))
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
	for name, c := range map[string]struct {
		volume workload.PersistentVolume
		marked bool
	}{
		"path":              {workload.PersistentVolume{Path: "/a"}, true},
		"hostPath":          {read(`"hostPath": {"path": "/a", "type": "Directory"}`), true},
		"local":             {read(`"local": {"path": "/a"}`), false},
		"directory":         {workload.PersistentVolume{Driver: workload.DirectoryDriver, Modes: many}, false},
		"loop":              {workload.PersistentVolume{Driver: workload.LoopDriver}, false},
		"CSI":               {workload.PersistentVolume{Driver: "disks"}, false},
		"CSI for one pod":   {workload.PersistentVolume{Driver: "disks", Modes: workload.ReadWriteOncePod}, false},
		"CSI for both ways": {workload.PersistentVolume{Driver: "disks", Modes: once | many}, false},
		"CSI for many":      {workload.PersistentVolume{Driver: "files", Modes: many}, true},
	} {
		ofClaim := func(string) (workload.PersistentVolume, bool) { return c.volume, true }
		v := &Volumes{persistent: &persistent{PersistentConfig: PersistentConfig{OfClaim: ofClaim}}}
		row := workload.Pod{Claims: []string{"a", "b"}, Volumes: []workload.Volume{{Name: "data", Claim: "a"}}}
		r, want := runner.Running{Pod: row, Volumes: map[string]string{"a": "/a", "b": "/b"}}, row.Volumes
		if c.marked {
			want = []workload.Volume{{Name: "data", Claim: "a", HostPath: "/a"}, {Name: "b", Claim: "b", HostPath: "/b"}}
		}
		if err := v.LastStep().Prepare(t.Context(), &r); err != nil || !reflect.DeepEqual(r.Pod.Volumes, want) {
			t.Errorf("%s: %+v (%v)", name, r.Pod.Volumes, err)
		}
		if row.Volumes[0].HostPath != "" {
			t.Errorf("%s: the pod's row is changed", name)
		}
	}
}
