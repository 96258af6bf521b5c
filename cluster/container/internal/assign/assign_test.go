package assign

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/container/device"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/raftstore"
)

const gpu = "example.com/gpu"

func gpus(count int64) map[string]int64 { return map[string]int64{gpu: count} }

// node is an Assigner with its directory, in virtual time.
type node struct {
	*testing.T
	*Assigner
	dir   string
	offer *device.Offer
}

func onNode(t *testing.T, resource device.Resource, test func(*node)) {
	synctest.Test(t, func(t *testing.T) {
		n := &node{T: t, dir: t.TempDir()}
		n.restart()
		n.add(resource)
		test(n)
	})
}

// restart leaves the node without devices.
func (n *node) restart() {
	var err error
	n.Assigner, err = Open(Config{
		Inventory: new(device.Inventory),
		Dir:       n.dir,
		PodsDir:   filepath.Join(n.dir, "pods"),
		Logger:    slog.New(slog.DiscardHandler),
	})
	n.must(err)
}

func (n *node) add(resource device.Resource) {
	var err error
	resource.Name = gpu
	n.offer, err = n.cfg.Inventory.Add(resource)
	n.must(err)
}

func (n *node) must(err error) {
	n.Helper()
	if err != nil {
		n.Fatal(err)
	}
}

// devices returns devices that are /dev/ID. A capital letter is an unhealthy one.
func devices(ids string) (all []device.Device) {
	for _, letter := range strings.Split(ids, "") {
		id := strings.ToLower(letter)
		edits := device.Edits{Nodes: []device.Node{{Path: "/dev/" + id}}}
		all = append(all, device.Device{ID: id, Unhealthy: id != letter, Edits: edits})
	}
	return all
}

// grant returns the IDs that a container gets, or the error.
func (n *node) grant(id string, p workload.Pod, container string) (ids string) {
	n.must(os.MkdirAll(filepath.Join(n.cfg.PodsDir, id), 0o700))
	edits, err := n.Grant(n.Context(), Request{PodID: id, Pod: p, Container: container, Waits: func(string) {}})
	if err != nil {
		return err.Error()
	}

	for _, file := range edits.Nodes {
		ids += filepath.Base(file.Path)
	}
	return ids
}

func (n *node) expect(id string, count int64, want string) {
	n.Helper()
	got := n.grant(id, workload.Pod{Requests: gpus(count)}, "main")
	if got != want && (len(want) < 8 || !strings.Contains(got, want)) {
		n.Errorf("%s gets %q; want %q", id, got, want)
	}
}

func TestDevicesAreExclusiveKeptAndFreed(t *testing.T) {
	onNode(t, device.Resource{Devices: devices("aBcd")}, func(n *node) {
		n.expect("one", 2, "ac")
		n.expect("two", 2, "waiting for 2 of example.com/gpu: the node has 4, of which 3 are healthy and 1 are free")
		n.expect("three", 1, "d")
		n.expect("none", 0, "")

		n.restart()
		n.expect("one", 2, "their plugin has not registered")
		n.add(device.Resource{Devices: devices("dcba")})
		n.expect("one", 2, "ac")

		n.must(n.offer.Update(devices("Abc")))
		n.expect("one", 2, "its device a of example.com/gpu, which is unhealthy")
		n.expect("three", 1, "its device d of example.com/gpu, which the node no longer has")

		time.AfterFunc(time.Second, func() { os.RemoveAll(filepath.Join(n.cfg.PodsDir, "one")) })
		n.expect("two", 2, "bc")
	})
}

func TestPodsAtOnceGetDifferentDevices(t *testing.T) {
	slowly := func(context.Context, []string, []string, int) ([]string, error) {
		time.Sleep(time.Second)
		return nil, nil
	}

	onNode(t, device.Resource{Devices: devices("abcdefgh"), Prefer: slowly}, func(n *node) {
		got := make([]string, 8)
		var pods sync.WaitGroup
		for i := range got {
			pods.Go(func() { got[i] = n.grant(fmt.Sprint(i), workload.Pod{Requests: gpus(1)}, "main") })
		}

		pods.Wait()
		slices.Sort(got)
		if strings.Join(got, "") != "abcdefgh" {
			t.Errorf("the pods get %q", got)
		}
	})
}

func TestContainersReuseTheDevicesOfInitContainers(t *testing.T) {
	first := workload.Container{Name: "first", Requests: gpus(2)}
	sidecar := workload.Container{Name: "sidecar", Requests: gpus(1), Sidecar: true}
	other := workload.Container{Name: "other", Requests: gpus(1)}
	list := func(all ...workload.Container) []workload.Container { return all }

	for want, p := range map[string]workload.Pod{
		"first=ab main=a":                   {Requests: gpus(2), Limits: gpus(1), Init: list(first)},
		"first=ab main=":                    {Requests: gpus(2), Init: list(first)},
		"first=ab main=abc":                 {Requests: gpus(3), Init: list(first)},
		"first=ab main=a other=b":           {Requests: gpus(2), Limits: gpus(1), Init: list(first), Containers: list(other)},
		"first=ab sidecar=a main=bc":        {Requests: gpus(3), Init: list(first, sidecar)},
		"sidecar=a first=bc main=b other=c": {Requests: gpus(3), Limits: gpus(1), Init: list(sidecar, first), Containers: list(other)},
		"main= other=a":                     {Requests: gpus(1), Containers: list(other)},
		"main=":                             {Limits: gpus(1)}, // the scheduler has not counted it
	} {
		onNode(t, device.Resource{Devices: devices("abcd")}, func(n *node) {
			var got []string
			for _, c := range p.AllContainers() {
				got = append(got, c.Name+"="+n.grant("pod", p, c.Name))
			}
			if strings.Join(got, " ") != want {
				t.Errorf("the containers get %v; want %s", got, want)
			}

			n.expect("rest", 4-p.Requests[gpu], "abcd"[p.Requests[gpu]:])
		})
	}
}

func TestFunctionsOfAResource(t *testing.T) {
	var calls []string
	var answer device.Edits
	resource := device.Resource{
		Devices: devices("abcd"),
		Prefer: func(context.Context, []string, []string, int) ([]string, error) {
			return []string{"unknown", "d", "d"}, nil
		},
		Allocate: func(_ context.Context, ids []string) (device.Edits, error) {
			calls = append(calls, "allocate "+strings.Join(ids, ""))
			return answer, nil
		},
		PreStart: func(context.Context, []string) error {
			calls = append(calls, "start")
			return nil
		},
	}

	onNode(t, resource, func(n *node) {
		answer.Nodes = []device.Node{{Path: "/dev/z", Type: "a"}}
		n.expect("pod", 2, `allocating the devices [d a] of example.com/gpu: device.Edits: Nodes[0].Type`)

		// It has not used the device that fails, and so gets another.
		answer.Nodes[0].Type = ""
		n.must(n.offer.Update(devices("Abcd")))
		n.expect("pod", 2, "dbz")

		n.restart()
		n.add(resource)
		n.expect("pod", 2, "dbz")

		n.boot = "another"
		n.expect("pod", 2, "dbz")
		if got := strings.Join(calls, ", "); got != "allocate da, allocate db, start, start, allocate db, start" {
			t.Errorf("the calls are %s", got)
		}
	})
}

// reported is what a node says of itself.
type reported struct {
	membership.Attributes
	withheld int64
}

func (r *reported) SetAttributes(change func(*membership.Attributes)) error {
	change(&r.Attributes)
	return nil
}

func (r *reported) SetWithheld(_ string, amount int64) error {
	r.withheld = amount
	return nil
}

// publish runs the publisher of a node that has some amounts of its own, until the returned function is called.
func (n *node) publish(attributes *reported) (stop func()) {
	ctx, cancel := context.WithCancel(n.Context())
	ended := make(chan error)
	loop := n.Publisher(attributes)
	go func() { ended <- loop(ctx) }()

	synctest.Wait()
	return func() { cancel(); n.must(<-ended) }
}

func TestAmountsFollowTheDevices(t *testing.T) {
	onNode(t, device.Resource{Devices: devices("ab")}, func(n *node) {
		var attributes reported
		expectAmount := func(want, withheld int64) {
			t.Helper()
			synctest.Wait()
			if got, has := attributes.Resources[gpu]; got != want || !has || attributes.withheld != withheld {
				t.Errorf("the node reports %+v; want %d, and %d withheld", attributes, want, withheld)
			}
		}

		stop := n.publish(&attributes)
		expectAmount(2, 0)
		n.must(n.offer.Update(devices("aB")))
		expectAmount(1, 1)
		n.offer.Withdraw()
		expectAmount(0, 0)
		stop()

		// A pod must not start without its device, only because the node is back sooner than the plugin.
		n.restart()
		n.publish(new(reported))()
		n.expect("early", 1, "their plugin has not registered")
		seat := workload.Pod{Requests: map[string]int64{"example.com/seat": 1}}
		if got := n.grant("counted", seat, "main"); got != "" {
			t.Errorf("a resource that is only counted gives %q", got)
		}

		n.restart()
		n.publish(&reported{Attributes: membership.Attributes{Resources: gpus(5)}})()
		n.expect("early", 1, "")
	})
}

// A record of version 1, which must always open.
const firstRecord = `{"version":1,"assignments":[{"container":"main","resource":"example.com/gpu","ids":["b"],` +
	`"allocated":true,"boot":"first","edits":{"nodes":[{"path":"/dev/z"}]}}]}`

func TestStoredRecords(t *testing.T) {
	onNode(t, device.Resource{Devices: devices("ba")}, func(n *node) {
		n.boot = "first"
		n.expect("old", 0, "")
		n.must(os.WriteFile(n.recordFile("old"), []byte(firstRecord), 0o600))
		n.expect("old", 1, "bz")
		n.expect("new", 1, "a")

		n.must(os.WriteFile(n.recordFile("old"), []byte(`{"version":2}`), 0o600))
		n.expect("newer", 1, "has format version 2")
		if _, err := readRecord(n.recordFile("old")); !errors.Is(err, raftstore.ErrVersion) {
			t.Error(err)
		}
	})
}

func FuzzRecord(f *testing.F) {
	f.Add([]byte(firstRecord))
	f.Fuzz(func(t *testing.T, data []byte) {
		onNode(t, device.Resource{Devices: devices("ab")}, func(n *node) {
			n.expect("pod", 0, "")
			n.must(os.WriteFile(n.recordFile("pod"), data, 0o600))
			n.grant("pod", workload.Pod{Requests: gpus(1)}, "main")
		})
	})
}
