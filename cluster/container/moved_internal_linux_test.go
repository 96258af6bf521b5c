package container

import (
	"testing"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
)

func TestVolumeBelowAMountThatMayHangIsNotChecked(t *testing.T) {
	spec := specs.Spec{Mounts: []specs.Mount{{Source: "/" + keeper.MountsDir + "/0", Destination: "/outer/inner"}}}
	for outer, want := range map[string]bool{"ext4": true, "fuseblk": false, "nfs4": false} {
		c := moveCheck{mounts: mountTable{
			{Point: "/", Type: "overlay"}, {Point: "/outer", Type: outer}, {Point: "/outer/inner", Type: "ext4"},
		}}
		c.run.Plan.Sources = []keeper.Source{{Path: "/data"}}

		if _, isChecked := c.findMount(spec, 0); isChecked != want {
			t.Errorf("a volume below a mount of the type %s is checked: %v", outer, isChecked)
		}
	}
}
