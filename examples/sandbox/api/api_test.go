package api_test

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/examples/sandbox/api"
	"github.com/clusterparts/clusterparts/raftstore"
)

func TestKeySeesOnlyItsOwn(t *testing.T) {
	withService(t, func(f *fixture) {
		const command = `{"args": ["true"]}`
		f.alice.do("PUT sandboxes/a", fromPool)
		secret := f.alice.token[4:44]

		for _, r := range [][2]string{
			{"GET sandboxes/a"},
			{"PUT sandboxes/a/expiry", `{"ttl": 600}`},
			{"POST sandboxes/a/pause"},
			{"POST sandboxes/a/resume"},
			{"POST sandboxes/a/run", command},
			{"PUT sandboxes/a/commands/c", command},
			{"GET sandboxes/a/commands"},
			{"GET sandboxes/a/commands/c/output"},
			{"POST sandboxes/a/commands/c/kill"},
			{"DELETE sandboxes/a/commands/c"},
			{"PUT sandboxes/a/files/d/f", "text"},
			{"GET sandboxes/a/files/d/f"},
			{"PUT sandboxes/a/directories/d", strings.Repeat("\x00", 1024)},
			{"GET sandboxes/a/directories/d"},
			{"PUT sandboxes/a/allow", `{"allow": ["*"]}`},
			{"GET sandboxes/a/allow"},
			{"PUT sandboxes/a/ports/80"},
			{"DELETE sandboxes/a/ports/80"},
			{"PUT snapshots/s", `{"sandbox": "a"}`},
			{"PUT sandboxes/b", `{"snapshot": "s"}`},
			{"DELETE snapshots/s"},
			{"DELETE sandboxes/a"},
		} {
			for _, token := range []string{"", "e2b_", "alice.", "alice." + secret, "e2b_" + secret + "626f62"} {
				client{f, token}.expect(r[0], r[1], 401, "valid key")
			}

			f.bob.expect(r[0], r[1], 404, "")
			f.bob.expect("GET sandboxes", "", 200, "[]")
			f.bob.expect("GET snapshots", "", 200, "[]")
			f.alice.do(r[0], r[1])
		}

		for row, err := range f.node.Store.Range(f.Context(), raftstore.Range{}) {
			if err != nil || strings.Contains(row.Key+string(row.Value), secret) {
				f.Errorf("%s has the secret, or: %v", row.Key, err)
			}
		}
	})
}

func TestRowOfExpiredSandboxLeadsToNoOtherPod(t *testing.T) {
	withService(t, func(f *fixture) {
		f.alice.do("PUT sandboxes/a", `{"pool": "shell", "ttl": 4}`)
		key := f.expectPods(1)[0].Key()
		f.expectPods(0)

		must(f.node.Pods.Put(f.Context(), key, workload.Pod{Image: "other"}))
		f.alice.expect("GET sandboxes/a", "", 404, "")
		f.alice.expect("DELETE sandboxes/a", "", 404, "")
	})
}

func TestConcurrentCreationsKeepNameAndQuota(t *testing.T) {
	withService(t, func(f *fixture) {
		var requests sync.WaitGroup
		for i := range 8 {
			requests.Go(func() { f.alice.expect("PUT sandboxes/same", fromPool, 200, "running") })
			requests.Go(func() { f.bob.send(fmt.Sprint("PUT sandboxes/s", i), fromPool) })
		}
		requests.Wait()

		f.expectPods(1 + 3)
		f.alice.expect("PUT sandboxes/same", `{"pool": "shell", "ttl": 5}`, 409, "other options")
		f.bob.expect("PUT sandboxes/same", fromPool, 429, "3 sandboxes")

		f.bob.do("DELETE sandboxes/"+decode[[]api.Status](f.bob.do("GET sandboxes", ""))[0].Name, "")
		f.bob.do("PUT sandboxes/same", fromPool)
		f.expectPods(1 + 3)
	})
}

func TestSandboxesOfEachOriginAreAlikeAndExpire(t *testing.T) {
	withService(t, func(f *fixture) {
		cold := smallPool
		cold.Buffer = 0
		f.check(f.service.SetPool(f.Context(), "cold", "shell:1", cold))

		const rest = `, "ttl": 10, "allow": ["a.example", "192.0.2.7/24"]}`
		f.alice.do("PUT sandboxes/a", `{"pool": "shell"`+rest)
		f.alice.do("PUT snapshots/s", `{"sandbox": "a"}`)
		f.alice.do("PUT sandboxes/b", `{"snapshot": "s"`+rest)
		f.alice.do("PUT sandboxes/c", `{"pool": "cold"`+rest)

		pods := f.expectPods(3)
		for _, p := range pods {
			if !p.Protected || !p.Security.UserNamespace || !reflect.DeepEqual(p.Limits, pods[0].Limits) {
				f.Errorf("pod %s lacks a guard: %+v", p.Name, p)
			}
			if isTaken := p.Status.Taken != nil; isTaken != strings.HasSuffix(p.Owner, "/a") {
				f.Errorf("the pod of %s is from the pool: %t", p.Owner, isTaken)
			}
		}

		f.alice.do("PUT sandboxes/b/expiry", `{"ttl": 60}`)
		f.alice.expect("PUT sandboxes/b/expiry", `{"ttl": 86400}`, 400, "ttl")
		time.Sleep(10 * time.Second)
		f.expectPods(1)
		f.alice.expect("GET sandboxes", "", 200, `[{"name":"b"`)

		policies := raftstore.Range{Prefix: f.node.ClusterPolicies.Prefix()}
		if n := must(f.node.Store.Count(f.Context(), policies)); n != 1 {
			f.Errorf("%d allow lists are left; want 1", n)
		}

		// The names and the quota of the expired ones are free.
		f.alice.do("PUT sandboxes/c", fromPool)
		f.alice.do("PUT sandboxes/d", fromPool)
		f.alice.expect("PUT sandboxes/e", fromPool, 429, "")
	})
}

func TestBadCreationTakesNoPod(t *testing.T) {
	withService(t, func(f *fixture) {
		const allowing = `{"pool": "shell", "allow": [`

		for body, want := range map[string]string{
			``:                                   "body",
			`{}`:                                 "pool",
			fromPool + `{}`:                      "one JSON object",
			`{"image": "shell:1"}`:               "unknown field",
			`{"pool": "../default/web"}`:         "pool",
			`{"pool": "shell", "snapshot": "s"}`: "excludes",
			`{"pool": "shell", "ttl": 0}`:        "ttl",
			`{"pool": "shell", "ttl": 86401}`:    "ttl",

			allowing + `"192.0.2.1"]}`:            "192.0.2.1/32",
			allowing + `"*.svc.Cluster.LOCAL."]}`: ".local",
			allowing + `"*.*"]}`:                  "allow: ",
			allowing + `"http://a.example"]}`:     "not a domain name",

			allowing + strings.Repeat(`"a.example",`, 25) + `"b.example"]}`: "at most 25",
			strings.Repeat(" ", 1<<20) + fromPool:                           "too large",
		} {
			f.alice.expect("PUT sandboxes/a", body, 400, want)
		}

		f.alice.expect("PUT sandboxes/a%2Fb", fromPool, 400, "name")
		f.alice.expect("PUT sandboxes/a", `{"pool": "none"}`, 404, "pool none")
		f.expectPods(0)
	})
}

func TestCommands(t *testing.T) {
	withService(t, func(f *fixture) {
		c := f.alice
		c.do("PUT sandboxes/a", fromPool)
		c.expect("POST sandboxes/a/run", `{"args": ["cat"], "stdin": "in"}`, 200, `"code":0,"stdout":"in"`)
		c.expect("POST sandboxes/a/run", `{"args": ["env"], "env": {"A": "b"}}`, 200, "A=b")
		c.expect("POST sandboxes/a/run", `{"args": ["missing"]}`, 200, `"code":126`)
		c.expect("POST sandboxes/a/run", `{}`, 400, "Args")

		result := decode[api.Result](c.do("POST sandboxes/a/run", `{"args": ["flood"]}`))
		if len(result.Stdout) != 1<<20 || !result.Truncated {
			f.Errorf("got %d bytes, truncated: %t", len(result.Stdout), result.Truncated)
		}

		c.do("PUT sandboxes/a/commands/long", `{"args": ["flood"]}`)
		time.Sleep(time.Second)
		c.expect("GET sandboxes/a/commands/long/output", "", 410, "dropped")
		c.expect("GET sandboxes/a/commands/long/output?offset=x", "", 400, "offset")
		if end := c.do(fmt.Sprint("GET sandboxes/a/commands/long/output?offset=", 5<<20-3), ""); end != "xxx" {
			f.Errorf("the last 3 bytes are %.40q", end)
		}

		c.do("PUT sandboxes/a/commands/idle", `{"args": ["sleep", "infinity"]}`)
		c.expect("PUT sandboxes/a/commands/idle", `{"args": ["true"]}`, 409, "")
		c.do("GET sandboxes/a/commands/idle/output?nowait", "")
		c.do("POST sandboxes/a/commands/idle/kill?signal=15", "")
		c.do("GET sandboxes/a/commands/idle/output", "")
		c.expect("GET sandboxes/a/commands", "", 200, `"code":143`)

		c.do("POST sandboxes/a/pause", "")
		c.expect("POST sandboxes/a/run", `{"args": ["true"]}`, 409, "paused")
		c.expect("PUT sandboxes/a/ports/80", "", 409, "paused")
		c.expect("PUT sandboxes/a", fromPool, 200, `"state":"paused"`)
	})
}

func TestFilesAndSnapshots(t *testing.T) {
	withService(t, func(f *fixture) {
		c, large := f.alice, strings.Repeat("x", 600<<10)
		c.do("PUT sandboxes/a", fromPool)
		c.expect("PUT sandboxes/a/files/one", large+large, 413, "")
		c.expect("GET sandboxes/a/files/one", "", 404, "")

		c.do("PUT sandboxes/a/files/one", large)
		c.do("PUT sandboxes/a/files/two", large)
		c.expect("PUT snapshots/s", `{"sandbox": "a"}`, 413, "")
		c.expect("GET snapshots", "", 200, "[]")

		c.do("PUT sandboxes/a/files/two", "saved")
		saved := decode[struct{ Tag string }](c.do("PUT snapshots/s", `{"sandbox": "a"}`))
		c.expect("PUT snapshots/s", `{"sandbox": "a"}`, 409, "")
		c.expect("PUT snapshots/t", `{"sandbox": "a"}`, 429, "")

		c.do("PUT sandboxes/a/files/two", "later")
		c.do("PUT sandboxes/b", `{"snapshot": "s"}`)
		c.expect("GET sandboxes/b/files/two", "", 200, "saved")

		c.do("DELETE snapshots/s", "")
		if len(f.removed) != 2 || f.removed[1] != saved.Tag {
			f.Errorf("removed %q; want the image that failed, and %s", f.removed, saved.Tag)
		}
	})
}

func TestPortsAreBounded(t *testing.T) {
	withService(t, func(f *fixture) {
		f.alice.do("PUT sandboxes/a", fromPool)
		for _, port := range []string{"1", "2", "3", "4", "5", "6", "7", "8", "1"} {
			f.alice.expect("PUT sandboxes/a/ports/"+port, "", 200, `"host":"`+port+"-")
		}

		f.alice.expect("PUT sandboxes/a/ports/9", "", 429, "")
		f.alice.expect("PUT sandboxes/a/ports/65536", "", 400, "port")
	})
}

func TestDeletingAKeyCanBeRepeatedAndLeavesNothing(t *testing.T) {
	withService(t, func(f *fixture) {
		f.bob.do("PUT sandboxes/a", fromPool)
		f.alice.do("PUT sandboxes/a", fromPool)
		f.alice.do("PUT snapshots/s", `{"sandbox": "a"}`)

		f.alice.do("POST sandboxes/a/sleep", "")

		f.removalErr = errors.New("the registry is down")
		if err := f.service.DeleteKey(f.Context(), "alice"); !errors.Is(err, f.removalErr) {
			f.Errorf("got %v", err)
		}
		f.alice.expect("GET sandboxes", "", 401, "")
		if _, err := f.service.CreateKey(f.Context(), "alice", api.Quota{}); err == nil {
			f.Error("a new key has inherited the snapshot")
		}

		f.removalErr = nil
		f.check(f.service.DeleteKey(f.Context(), "alice"))
		f.expectPods(1)
		for row := range f.node.Store.Range(f.Context(), raftstore.Range{}) {
			if strings.Contains(row.Key+string(row.Value), "alice") {
				f.Errorf("%s is left", row.Key)
			}
		}

		f.bob.expect("GET sandboxes/a", "", 200, "running")
		f.newClient("alice").expect("GET snapshots", "", 200, "[]")
		f.alice.expect("GET sandboxes", "", 401, "")
	})
}

// The demo tries the policies on a real network.
func TestIsolateRefusesANetworkThatCannotHold(t *testing.T) {
	withService(t, func(f *fixture) {
		err := f.service.Isolate(f.Context(), api.PrivateNetworks())
		if err == nil || !strings.Contains(err.Error(), "cannot be enforced") {
			f.Errorf("got %v", err)
		}
	})
}

func TestDeletedPolicyIsPutBack(t *testing.T) {
	withService(t, func(f *fixture) {
		ctx, stop := context.WithCancel(f.Context())
		defer stop()
		go f.service.KeepIsolated(ctx, nil)

		for range 2 {
			time.Sleep(time.Second)
			must(f.node.Policies.Get(ctx, "sandboxes/deny"))
			must(f.node.Policies.Delete(ctx, "sandboxes/deny"))
		}
	})
}
