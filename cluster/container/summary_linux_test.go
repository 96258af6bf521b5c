package container_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/nodestats"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// serveSummaries is in the node's program. It writes a summary to each connection.
func serveSummaries(node *cluster.Node, socket string) {
	os.Remove(socket)
	listener := must(net.Listen("unix", socket))

	for {
		c := must(listener.Accept())
		if s, err := node.Summary(context.Background(), nodestats.All); err == nil {
			json.NewEncoder(c).Encode(s)
		}
		c.Close()
	}
}

func (m *machine) readSummary() (s nodestats.Summary, err error) {
	c, err := net.Dial("unix", m.Summaries)
	if err != nil {
		return s, err
	}
	defer c.Close()

	err = json.NewDecoder(c).Decode(&s)
	return s, err
}

// awaitSummary waits until the node's only pod has so many containers, and check finds no fault with it.
func (m *machine) awaitSummary(containers int, check func(p nodestats.Pod) bool) {
	m.Helper()
	m.awaitNil(func() error {
		s, err := m.readSummary()
		if err != nil {
			return err
		}
		if len(s.Pods) != 1 || len(s.Pods[0].Containers) != containers || !check(s.Pods[0]) {
			return fmt.Errorf("the pods are %s", must(json.Marshal(s.Pods)))
		}

		return nil
	})
}

func TestSummaryHasTheKernelsFigures(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.require(hasLimits(), "cgroups")
		m.useNamespaces()
		m.Summaries = m.Dir + "/summaries"
		m.start()

		m.put("a", `dd if=/dev/zero of=/dev/shm/held bs=1M count=16; dd if=/dev/zero of=/layer bs=1M count=2
			touch /shared/written; sleep 1000 & while :; do :; done`, workload.Pod{
			Grace:      time.Millisecond,
			Limits:     map[string]int64{"cpu": 50, "memory": 64 << 20},
			Containers: []workload.Container{{Name: "side", Image: busybox, Command: shell("exec sleep 1000")}},
		})
		m.awaitFile("written")
		m.awaitPod("a", isReady)

		isWhole := func(p nodestats.Pod) bool {
			c, side := p.Containers[0], p.Containers[1]
			return c.Memory != nil && side.Memory != nil && c.Throttling != nil && len(p.Interfaces) == 1 &&
				c.Memory.WorkingSet >= 16<<20 && c.Memory.Cache >= 16<<20 && side.Memory.WorkingSet < 16<<20 &&
				c.Limits.Memory == 64<<20 && c.Limits.CPUQuota == 5*time.Millisecond && side.Throttling == nil &&
				c.CPU.Total > 0 && c.Throttling.ThrottledPeriods > 0 &&
				c.Tasks.Processes == 2 && c.Tasks.Descriptors >= 6 &&
				p.Cgroup == path.Dir(c.Cgroup) && p.Memory.WorkingSet >= 16<<20
		}
		m.awaitSummary(2, func(p nodestats.Pod) bool {
			layer := p.Containers[0].Layer
			return isWhole(p) && layer != nil && layer.Bytes >= 2<<20
		})

		// The next node process finds the same.
		m.stop(unix.SIGTERM)
		m.start()
		m.awaitSummary(2, isWhole)

		m.awaitPod("a", func(s workload.PodStatus) bool {
			return strings.Contains(s.Containers[1].ImageID, "busybox@sha256:")
		})
	})
}

func TestSummaryHasAPodThatWaitsToRestart(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.require(hasLimits(), "cgroups")
		m.Summaries = m.Dir + "/summaries"
		m.start()

		m.put("a", "dd if=/dev/zero of=/held/file bs=1M count=16; exit 1", workload.Pod{
			Restart: workload.Always,
			Volumes: []workload.Volume{{Name: "held", Memory: true}},
			Mounts:  []workload.Mount{{Volume: "held", Path: "/held"}},
		})
		m.awaitSummary(0, func(p nodestats.Pod) bool { return p.Memory != nil && p.Memory.WorkingSet >= 16<<20 })
	})
}

func TestSummaryCountsWhatAPodSends(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.require(hasLimits(), "cgroups")
		m.useNamespaces()
		m.Summaries = m.Dir + "/summaries"
		m.start()

		m.put("a", "mkdir /www; dd if=/dev/zero of=/www/file bs=1M count=1; exec httpd -f -p 8080 -h /www",
			workload.Pod{Grace: time.Millisecond})
		m.awaitPod("a", func(s workload.PodStatus) bool { return s.Ready && strings.Contains(s.ImageID, "@sha256:") })

		addr := must(m.Pods.Get(m.ctx(), "default/a")).Value.Status.Addrs[0]
		m.awaitNil(func() error {
			client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
			response, err := client.Get("http://" + addr.String() + ":8080/file")
			if err != nil {
				return err
			}
			defer response.Body.Close()

			_, err = io.Copy(io.Discard, response.Body)
			return err
		})

		m.awaitSummary(1, func(p nodestats.Pod) bool {
			links := p.Interfaces
			return len(links) == 1 && links[0].Sent.Bytes > 1<<20 && links[0].Received.Bytes < 1<<19
		})
	})
}
