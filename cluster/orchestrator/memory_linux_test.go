package orchestrator_test

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
)

// statedHeapGrowth is in MiB.
const statedHeapGrowth = 8

const (
	configMapsPath  = "/api/v1/namespaces/default/configmaps"
	deploymentsPath = "/apis/apps/v1/namespaces/default/deployments"

	largeConfigMap = `{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "%s"}, "data": {"a": "%016000d"}}`

	// No node takes this pod, so that the server's own memory is all that changes.
	largeDeployment = `{"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "%[1]s"}, "spec": {
		"selector": {"matchLabels": {"app": "%[1]s"}}, "template": {"metadata": {"labels": {"app": "%[1]s"}}, "spec": {
		"nodeSelector": {"no": "node"},
		"containers": [{"name": "c", "image": "none", "env": [{"name": "A", "value": "%08000[2]d"}]}]}}}}`
)

// steadyWrites creates objects that all differ, and deletes each a little later, so that the live data keeps its size.
type steadyWrites struct {
	name     string
	path     string
	manifest string   // a format for a name and a number
	watched  []string // paths

	perRound       int // objects of each writer; a round fills the store's history
	fillingRounds  int // until all caches are full
	residentMemory int // the limit, in MiB
}

// write creates a writer's object n, and deletes an earlier object, whose pod has been made by then.
func (w steadyWrites) write(c *apiClient, writer, n int) error {
	const lifetime = 10

	name := fmt.Sprintf("object-%d-%d", writer, n)
	if err := c.call("POST", w.path, fmt.Sprintf(w.manifest, name, n)); err != nil {
		return err
	}

	if n < lifetime {
		return nil
	}
	return c.call("DELETE", fmt.Sprintf("%s/object-%d-%d", w.path, writer, n-lifetime), "")
}

// findNumbers returns the first group of each match.
func findNumbers(pattern, text string) (numbers []int) {
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		numbers = append(numbers, must(strconv.Atoi(match[1])))
	}
	return numbers
}

func TestServerMemoryLevelsOff(t *testing.T) {
	skipUnlessLong(t)

	for _, w := range []steadyWrites{
		{
			name: "ConfigMaps", path: configMapsPath, manifest: largeConfigMap, watched: []string{configMapsPath},
			perRound: 500, fillingRounds: 1, residentMemory: 256,
		},
		{
			name: "Deployments", path: deploymentsPath, manifest: largeDeployment,
			watched:  []string{deploymentsPath, "/apis/apps/v1/replicasets", "/api/v1/pods", "/api/v1/events"},
			perRound: 150, fillingRounds: 13, residentMemory: 512,
		},
	} {
		t.Run(w.name, w.expectLevelMemory)
	}
}

func (w steadyWrites) expectLevelMemory(t *testing.T) {
	const writers = 8
	rounds := w.fillingRounds + 3

	m := bootMachines(t, "s1")[0]
	m.start("GODEBUG=gctrace=1 orchestrator up")
	client := newAPIClient(m)

	for _, path := range w.watched {
		go func() {
			for t.Context().Err() == nil {
				_ = client.call("GET", path+"?watch=1", "") // a watch that falls behind is ended
				time.Sleep(100 * time.Millisecond)
			}
		}()
	}

	var heaps []int
	for round := range rounds {
		logged := len(readText(m.Log))

		var writes errgroup.Group
		for writer := range writers {
			writes.Go(func() (err error) {
				for n := round * w.perRound; n < (round+1)*w.perRound && err == nil; n++ {
					err = w.write(client, writer, n)
				}
				return err
			})
		}

		m.check(writes.Wait())

		// What a collection leaves includes the requests under way, so the least is nearest to what the node retains.
		heap := slices.Min(findNumbers(`->(\d+) MB, `, readText(m.Log)[logged:]))
		heaps = append(heaps, heap)

		status := readText(fmt.Sprintf("/proc/%d/status", m.node.Pid))
		resident := findNumbers(`RssAnon:\s*(\d+) kB`, status)[0] >> 10
		t.Logf("round %d: %d MiB are resident; the live heap has %d MiB", round+1, resident, heap)
		if resident > w.residentMemory {
			t.Errorf("%d MiB are resident; the docs state %d", resident, w.residentMemory)
		}
	}

	if growth := heaps[rounds-1] - heaps[w.fillingRounds]; growth > statedHeapGrowth {
		t.Errorf("the live heap still grows, by %d MiB in %d rounds", growth, rounds-1-w.fillingRounds)
	}
}
