package process_test

import (
	"testing"

	"github.com/clusterparts/clusterparts/cluster/runner/process"
	"github.com/clusterparts/clusterparts/cluster/runner/runnertest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestContract(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	runnertest.Run(t, runnertest.Config{Run: process.Runner{}.Run, Detaches: true, Watchdog: true, Execs: true})
}

func TestContractWithEndWithNode(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	runnertest.Run(t, runnertest.Config{Run: process.Runner{EndWithNode: true}.Run, Watchdog: true, Execs: true})
}
