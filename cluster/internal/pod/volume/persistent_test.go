package volume

import (
	"slices"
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
		v.cfg.ClaimOf = func(string) workload.Claim { return workload.Claim{} }

		r := runner.Running{Pod: workload.Pod{Claims: []string{"a"}}, Volumes: map[string]string{"a": "/a"}}
		err := v.LastStep().Prepare(t.Context(), &r)
		if err != nil || slices.Contains(r.KeepPermissions, "a") != c.marked {
			t.Errorf("%s: %q (%v)", name, r.KeepPermissions, err)
		}
	}
}
