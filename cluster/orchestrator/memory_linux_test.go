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

// These sizes are in MiB. docs/orchestrator/reliability.md states them.
const (
	statedResidentMemory = 256
	statedHeapGrowth     = 8
)

const (
	configMapsPath = "/api/v1/namespaces/default/configmaps"
	largeConfigMap = `{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "%s"}, "data": {"a": "%016000d"}}`
)

// passConfigMap creates a ConfigMap with a new name and deletes it, so that the live data keeps its size.
func (c *apiClient) passConfigMap(writer, n int) error {
	name := fmt.Sprintf("map-%d-%d", writer, n)
	if err := c.call("POST", configMapsPath, fmt.Sprintf(largeConfigMap, name, n)); err != nil {
		return err
	}
	return c.call("DELETE", configMapsPath+"/"+name, "")
}

// findNumbers returns the first group of each match.
func findNumbers(pattern, text string) (numbers []int) {
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		numbers = append(numbers, must(strconv.Atoi(match[1])))
	}
	return numbers
}

// Each round writes as much as the store's history holds. The first round also fills the caches.
func TestServerMemoryLevelsOff(t *testing.T) {
	skipUnlessLong(t)
	const rounds, fillingRounds, writers, perRound = 4, 1, 8, 500

	m := bootMachines(t, "s1")[0]
	m.start("GODEBUG=gctrace=1 orchestrator up")
	client := newAPIClient(m)

	go func() {
		for t.Context().Err() == nil {
			_ = client.call("GET", configMapsPath+"?watch=1", "") // a watch that falls behind is ended
			time.Sleep(100 * time.Millisecond)
		}
	}()

	var heaps []int
	for round := range rounds {
		logged := len(readText(m.Log))

		var writes errgroup.Group
		for writer := range writers {
			writes.Go(func() (err error) {
				for n := round * perRound; n < (round+1)*perRound && err == nil; n++ {
					err = client.passConfigMap(writer, n)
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
		if resident > statedResidentMemory {
			t.Errorf("%d MiB are resident; the docs state %d", resident, statedResidentMemory)
		}
	}

	if growth := heaps[rounds-1] - heaps[fillingRounds]; growth > statedHeapGrowth {
		t.Errorf("the live heap still grows, by %d MiB in %d rounds", growth, rounds-1-fillingRounds)
	}
}
