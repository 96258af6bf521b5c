//go:build unix && !linux

package process

import "github.com/clusterparts/clusterparts/cluster/runner"

func (*processRun) measure(*process) runner.Usage { return runner.Usage{} }

func (*processRun) identify(*process) {}
