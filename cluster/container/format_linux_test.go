package container

import (
	"embed"
	"encoding/json"
	"os"
	"reflect"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// keptV1 has one pod with KeepFiles in format version 1: its rows, its directory of the node, and that of its
// containers. It must not be written again. It is embedded, since TestOrdinaryUser runs the tests elsewhere.
//
//go:embed testdata/kept-v1
var keptV1 embed.FS

// readWhole fails unless each field of the file would be written again with the same value.
func readWhole[T any](t *testing.T, file string) (value T) {
	t.Helper()
	decode := func(data []byte, err error) (fields map[string]any) {
		for _, into := range []any{&value, &fields} {
			if err == nil {
				err = json.Unmarshal(data, into)
			}
		}
		if err != nil {
			t.Fatalf("%s: %v", file, err)
		}
		return fields
	}

	stored := decode(os.ReadFile(file))
	again := decode(json.Marshal(value))
	for key, want := range stored {
		if !reflect.DeepEqual(again[key], want) {
			t.Errorf("%s: %s has become %v; it was %v", file, key, again[key], want)
		}
	}

	return value
}

func TestKeptPodOfFormat1Opens(t *testing.T) {
	root := t.TempDir()
	if err := os.CopyFS(root, keptV1); err != nil {
		t.Fatal(err)
	}

	dir := root + "/testdata/kept-v1"
	saving := readWhole[workload.Pod](t, dir+"/rows/saving.json")
	saved := readWhole[workload.Pod](t, dir+"/rows/saved.json")
	recorded := readWhole[record](t, dir+"/node/"+recordFile)

	m, id := &linuxMachine{dir: keeper.Dir(dir)}, podID(saving)
	command := m.dir.Run(keptRef(id)) + "/command-c"
	readWhole[image.Image](t, m.dir.Pod(id)+"/"+baseFile)
	readWhole[keeper.CommandState](t, command+".json")
	readWhole[session.Command](t, command+keeper.GivenSuffix)

	const tag = "clusterparts-saved/bcd07489c3c62bc93fec2aed8127bdb3:3562475579"
	status := saving.Status
	for claim, holds := range map[string]bool{
		"the pod holds its files": saving.HoldsFiles() && poddir.IsKept(dir+"/node"),
		"its layer is found":      m.hasKeptLayer(id) && recorded.Ref == keptRef(id),
		"its save has failed":     status.Stop == workload.Save && status.Cause == cause.SaveFailed,
		"its save keeps its tag":  schema.SaveName(saving.Key(), status.Created, status.Placement) == tag,
		"it is saved in the end":  saved.Saved() && !saved.HoldsFiles(),
	} {
		if !holds {
			t.Errorf("it is no longer true that %s", claim)
		}
	}
}
