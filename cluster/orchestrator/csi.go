package orchestrator

import (
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/podtoken"
	"github.com/clusterparts/clusterparts/cluster/csi"
)

type csiSettings struct {
	Drivers []csiDriver `json:"drivers"`
	Timeout duration    `json:"timeout"`
}

type csiDriver struct {
	Socket           string `json:"socket"`
	ControllerSocket string `json:"controllerSocket"`
	PerNode          bool   `json:"perNode"`
	Name             string `json:"name"`
}

func (s *csiSettings) check() error {
	cfg := s.config()
	cfg.KubeletDir = defaultKubeletDir // the timeout is also for the drivers that register there
	return cfg.Validate()
}

func (s *csiSettings) config() csi.Config {
	cfg := csi.Config{Timeout: time.Duration(s.Timeout)}
	for _, d := range s.Drivers {
		cfg.Drivers = append(cfg.Drivers, csi.Driver{
			Socket:           d.Socket,
			ControllerSocket: d.ControllerSocket,
			PerNode:          d.PerNode,
			Name:             d.Name,
		})
	}

	return cfg
}

func (s *settings) csiAddons() []cluster.Addon {
	cfg := s.CSI.config()
	cfg.KubeletDir = s.KubeletDir.path()
	cfg.Tokens = podtoken.DriverTokens
	if len(cfg.Drivers) == 0 && cfg.KubeletDir == "" {
		return nil
	}

	return []cluster.Addon{csi.Addon(cfg)}
}
