package container_test

import (
	"bytes"
	"io"
	"os"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
	"github.com/clusterparts/clusterparts/cluster/remote"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestContainersOnAWorker(t *testing.T) {
	scale.Gate(t)

	m, o := newMachine(t, "crun"), newOrigin(t)
	close(o.open)
	rt, pushed := must(container.Open(m.Runtime)), must(image.Open(image.Config{Dir: m.Dir + "/pushed"}))
	defer func() { check(rt.Close()); check(pushed.Close()) }()

	onServer := must(registry.Open(registry.Config{Dir: m.Dir + "/registry", Images: pushed}))
	onWorker := must(registry.Open(registry.Config{Dir: m.Dir + "/unused", Images: rt.Images()}))
	c := must(cluster.Local(m.ctx(), cluster.LocalConfig{
		Nodes: 1, Workers: 1, Dir: m.Dir, Node: cluster.Config{Token: cluster.NewCluster, Failover: time.Minute},
		Configure: func(c *cluster.Config) {
			c.Addons = []cluster.Addon{onServer.Addon()}
			if c.Name == "w1" {
				c.Addons = []cluster.Addon{rt.Addon(), onWorker.Addon()}
			}
		},
	}))
	defer func() { m.Client = nil; check(c.Close()) }()

	n := c.Node("n1")
	m.Client = &remote.Client{Tables: n.Tables}

	must(pushed.Import(m.ctx(), bytes.NewReader(archiveOf(busybox, `"WorkingDir":"/etc",`)), image.ImportOptions{}))
	m.ok(n.Claims.Put(m.ctx(), "default/data", workload.Claim{}))
	m.put("own", "pwd >/data/note; touch /shared/written"+idle, workload.Pod{
		Image:  must(onServer.Push(m.ctx(), busybox, "team/app:1")),
		Claims: []string{"data"},
		Mounts: []workload.Mount{{Volume: "data", Path: "/data"}},
	})
	m.put("outside", "", workload.Pod{Image: o.host + "/app:1", PullSecrets: m.logIn(o)})

	m.equal("the node", m.awaitPod("outside", hasSucceeded).Node, "w1")
	log := must(n.Logs(m.ctx(), "default/outside", cluster.LogOptions{}))
	defer log.Close()

	m.equal("the log", string(must(io.ReadAll(log))), "from the image\n")
	m.awaitPod("own", isReady)
	m.awaitFile("written")
	var out bytes.Buffer
	check(n.Exec(m.ctx(), "default/own", cluster.ExecOptions{Command: []string{"cat", "/data/note"}, Stdout: &out}))
	m.equal("the note", out.String(), "/etc\n")
	m.ok(os.Stat(m.Dir + "/w1/claims/default_data/note"))
	m.deleteAll()
}
