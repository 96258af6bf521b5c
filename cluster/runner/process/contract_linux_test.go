package process_test

import (
	"testing"

	"github.com/clusterparts/clusterparts/cluster/runner/process"
	"github.com/clusterparts/clusterparts/cluster/runner/runnertest"
)

func TestContract(t *testing.T) {
	t.Parallel()
	runnertest.Run(t, runnertest.Config{Run: process.Runner{}.Run, Detaches: true, Execs: true})
}

func TestContractWithEndWithNode(t *testing.T) {
	t.Parallel()
	runnertest.Run(t, runnertest.Config{Run: process.Runner{EndWithNode: true}.Run, Execs: true})
}
