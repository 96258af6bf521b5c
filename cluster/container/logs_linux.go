package container

import (
	"fmt"

	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/crilog"
)

// loggingAgent is the Agent of a node, unless a runner has wrapped it.
type loggingAgent interface {
	LogTarget(root string) (crilog.Target, error)
}

// openLog returns where the keeper is to put the container's output. The caller closes the File, which may be nil.
func (c *containerRun) openLog() (log keeper.Log, err error) {
	if agent, fromNode := c.pod.Agent.(loggingAgent); fromNode {
		log.Records, err = agent.LogTarget(c.cfg.LogDir)
	} else {
		log.File, err = c.pod.Agent.OpenLog()
	}
	if err != nil {
		return log, fmt.Errorf("opening the container's log: %w", err)
	}

	return log, nil
}
