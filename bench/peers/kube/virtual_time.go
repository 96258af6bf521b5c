package main

import (
	"encoding/json"
	"os"
	"runtime"
	"runtime/debug"
	"strconv"
	"testing"
	"testing/synctest"

	utilruntime "k8s.io/apimachinery/pkg/util/runtime"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/apiserver/pkg/util/feature"
)

// printScenarios prints one scenario for each of count seeds, and exits. Virtual time is only to be had within a test.
func printScenarios[Step any](count, seed string, play func(seed uint64) []Step) {
	n, from := mustGet(strconv.Atoi(count)), mustGet(strconv.ParseUint(seed, 10, 64))
	runtime.GOMAXPROCS(1)
	debug.SetGCPercent(800)
	utilruntime.ErrorHandlers = nil // they sleep
	watch.DefaultChanSize = 10_000

	for _, kind := range []string{"DaemonSet", "HPA", "Job", "ReplicaSet", "StatefulSet"} {
		// They need versions on deletions.
		must(feature.DefaultMutableFeatureGate.SetFromMap(map[string]bool{"StaleControllerConsistency" + kind: false}))
	}

	os.Args = os.Args[:1]
	testing.Main(func(string, string) (bool, error) {
		return true, nil
	}, []testing.InternalTest{{Name: "workloads", F: func(t *testing.T) {
		synctest.Test(t, func(*testing.T) {
			for seed := from; seed < from+uint64(n); seed++ {
				must(json.NewEncoder(os.Stdout).Encode(map[string]any{"seed": seed, "steps": play(seed)}))
			}
			os.Exit(0)
		})
	}}}, nil, nil)
}
