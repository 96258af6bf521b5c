package platformtest

import (
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/raftstore"
)

var buildsDir = flag.String("builds", "", "the `directory` with a build SYSTEM.exe of this test for each system")

// build is one of this test, for a system of .ci/on.
type build struct{ system, platform string }

var builds = []build{
	{"amd64", "linux/amd64"},
	{"386", "linux/386"},
	{"arm64", "linux/arm64"},
	{"arm", "linux/arm"},
	{"wine", "windows/amd64"},
}

func (b build) command() []string {
	return []string{"../../../.ci/on", b.system, "attach", filepath.Join(*buildsDir, b.system+".exe")}
}

func TestAllBuildsFormOneCluster(t *testing.T) {
	if *buildsDir == "" {
		t.Skip("it runs in the suite platforms")
	}

	nodes := newProcesses(t, len(builds))
	for i, p := range nodes {
		p.settings.Gossip, p.settings.Seeds = fmt.Sprint("127.0.0.1:", 7200+i), []string{"127.0.0.1:7200"}
		p.settings.SnapshotBytes = 16 << 10
		p.start(builds[i].command()...)
	}
	checkGossip(t, nodes, builds)

	for i, p := range nodes {
		t.Log("the leader is", builds[i].platform)
		makeLeader(t, nodes, p)
		checkWritesAndReads(t, nodes)
	}
	checkSameData(t, nodes)

	leader := waitForLeader(t, nodes)
	t.Log("the leader is killed:", leader.settings.Name)
	leader.kill()
	survivors := slices.DeleteFunc(slices.Clone(nodes), func(p *process) bool { return p == leader })
	checkWritesAndReads(t, survivors)
	waitForFailure(t, survivors, leader.settings.Name)

	t.Log("each directory, with its log and snapshots, is opened by another build")
	call[None](survivors[0], "Write", Load{Prefix: "load/", Writers: 4, Puts: 100, Keys: 100, ValueBytes: 1000})
	for _, p := range survivors {
		waitForSnapshot(t, p)
	}
	before := call[raftstore.Revision](survivors[0], "Put", raftstore.KV{Key: "last"})
	hash := call[uint64](survivors[0], "Hash", before)
	for _, p := range survivors {
		p.kill()
	}

	rotated := slices.Concat(builds[1:], builds[:1])
	for i, p := range nodes {
		p.start(rotated[i].command()...)
	}
	checkGossip(t, nodes, rotated)
	checkWritesAndReads(t, nodes)
	checkSameData(t, nodes)
	if got := call[uint64](leader, "Hash", before); got != hash {
		t.Errorf("the hash at revision %d has changed from %x to %x", before, hash, got)
	}
}

// checkGossip waits until each node knows all others, and has learnt their platforms from them.
func checkGossip(t *testing.T, nodes []*process, running []build) {
	t.Helper()
	want := map[string]string{}
	for i, p := range nodes {
		want[p.settings.Name] = running[i].platform
	}

	for _, p := range nodes {
		eventually(t, func() error {
			if got := call[map[string]string](p, "Platforms", None(false)); !maps.Equal(got, want) {
				return fmt.Errorf("%s knows %v, want %v", p.settings.Name, got, want)
			}
			return nil
		})
	}
}

func makeLeader(t *testing.T, nodes []*process, wanted *process) {
	t.Helper()
	eventually(t, func() error {
		leader := waitForLeader(t, nodes)
		if leader == wanted {
			return nil
		}

		to := wanted.settings.Name
		err := leader.client.Call("Node.TransferLeadership", to, new(None))
		return errors.Join(fmt.Errorf("%s leads in place of %s", leader.settings.Name, to), err)
	})
}

// checkWritesAndReads writes a key through each node, and reads it through all.
func checkWritesAndReads(t *testing.T, nodes []*process) {
	t.Helper()
	for _, writer := range nodes {
		key, value := "by/"+writer.settings.Name, rand.Text()
		call[raftstore.Revision](writer, "Put", raftstore.KV{Key: key, Value: []byte(value)})
		expires := call[raftstore.KV](writer, "Get", key).Expires

		for _, reader := range nodes {
			got := call[raftstore.KV](reader, "Get", key)
			if string(got.Value) != value || !got.Expires.Equal(expires) || expires.Year() <= 2038 {
				t.Fatalf("%s reads %+v, want %s until %v", reader.settings.Name, got, value, expires)
			}
		}
	}
}

func waitForFailure(t *testing.T, observers []*process, name string) {
	t.Helper()
	for _, p := range observers {
		eventually(t, func() error {
			if state := call[membership.State](p, "State", name); state != membership.Failed {
				return fmt.Errorf("%s sees %s as %v", p.settings.Name, name, state)
			}
			return nil
		})
	}
}

func waitForSnapshot(t *testing.T, p *process) {
	t.Helper()
	eventually(t, func() error {
		if stats := p.stats(); stats.Snapshots+stats.Restored == 0 {
			return fmt.Errorf("%s has no snapshot", p.settings.Name)
		}
		return nil
	})
}
