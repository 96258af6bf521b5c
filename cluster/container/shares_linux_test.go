package container_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestEachContainerHasItsOwnWeight(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.require(hasLimits(), "a cgroup")
		m.start()

		manifest := "{apiVersion: v1, kind: Pod, metadata: {name: a}, spec: {terminationGracePeriodSeconds: 1, containers: ["
		for _, c := range []string{
			"main, resources: {requests: {cpu: 250m}}", "limited, resources: {limits: {cpu: 500m}}", "none",
		} {
			manifest += fmt.Sprintf("{name: %s, image: %q, command: [sh, -c, 'trap exit TERM; sleep 3600 & wait']},",
				c, busybox)
		}

		_, _, err := m.Apply(m.ctx(), []byte(manifest+"]}}"))
		m.ok(nil, err)
		m.awaitPod("a", isReady)

		weight := func(name string) int {
			if cgroup.Unified() {
				return atoi(m.execIn("a", name, "cat /sys/fs/cgroup/cpu.weight"))
			}
			return atoi(m.execIn("a", name, "cat /sys/fs/cgroup/cpu/cpu.shares"))
		}

		none, main, limited := weight("none"), weight("main"), weight("limited")
		got := fmt.Sprint(none, main, limited)
		if !cgroup.Unified() && got != "2 256 512" || !strings.HasPrefix(got, "1 ") && cgroup.Unified() ||
			main >= limited {
			m.Error("the weights are", got) // each runtime has a formula of its own for version 2
		}
	})
}
