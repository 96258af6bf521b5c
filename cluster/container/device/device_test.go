package device

import (
	"errors"
	"testing"

	"github.com/clusterparts/clusterparts"
)

func TestInvalidResourcesNameTheField(t *testing.T) {
	with := func(e Edits) Resource { return Resource{Name: "a.test/b", Devices: []Device{{ID: "0", Edits: e}}} }
	for _, c := range []struct {
		path     string
		resource Resource
	}{
		{"Name", Resource{Name: "memory"}},
		{"Name", Resource{Name: "kubernetes.io/gpu"}},
		{"Name", Resource{Name: "a.test/b c"}},
		{"Devices[1].ID", Resource{Name: "a.test/b", Devices: []Device{{ID: "0"}, {ID: "0"}}}},
		{"Devices[0].Edits.Nodes[0].Path", with(Edits{Nodes: []Node{{Path: "dev/a"}}})},
		{"Devices[0].Edits.Nodes[0].Access", with(Edits{Nodes: []Node{{Path: "/a", Access: "rx"}}})},
		{"Devices[0].Edits.Nodes[0].Type", with(Edits{Nodes: []Node{{Path: "/a", Type: "a"}}})},
		{"Devices[0].Edits.Nodes[0].Major", with(Edits{Nodes: []Node{{Path: "/a", Type: "c", Minor: -1}}})},
		{"Devices[0].Edits.Mounts[0].Path", with(Edits{Mounts: []Mount{{Path: "/a/..", HostPath: "/a"}}})},
		{"Devices[0].Edits.Mounts[0].HostPath", with(Edits{Mounts: []Mount{{Path: "/a"}}})},
		{"Devices[0].Edits.Env", with(Edits{Env: map[string]string{"A=": "b"}})},
		{"Devices[0].Edits.Groups", with(Edits{Groups: []uint32{0}})},
		{"Devices[0].Edits.Hooks[0].Stage", with(Edits{Hooks: []Hook{{Path: "/a", Stage: "later"}}})},
		{"Devices[0].Edits.CDI[0]", with(Edits{CDI: []string{"gpu0"}})},
	} {
		_, err := new(Inventory).Add(c.resource)
		if fault, is := errors.AsType[*clusterparts.FieldError](err); !is || fault.Path != c.path {
			t.Errorf("%+v gives %v; want a fault of %s", c.resource, err, c.path)
		}
	}
}

func TestAResourceHasOneOffer(t *testing.T) {
	var inventory Inventory
	resource := Resource{Name: "a.test/b"}
	first, _ := inventory.Add(resource)
	if _, err := inventory.Add(resource); !errors.Is(err, ErrOffered) {
		t.Errorf("a second offer gives %v", err)
	}

	first.Withdraw()
	if _, err := inventory.Add(resource); err != nil {
		t.Fatal(err)
	}

	first.Withdraw()
	err := first.Update([]Device{{ID: "0"}})
	if offered, _ := inventory.Resources(); err != nil || len(offered) != 1 || offered["a.test/b"].Devices != nil {
		t.Errorf("a withdrawn offer has left %+v, %v", offered, err)
	}
}
