package orchestrator

import (
	"time"

	"github.com/clusterparts/clusterparts/cluster"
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
	if len(s.Drivers) == 0 && s.Timeout == 0 {
		return nil
	}
	return s.config().Validate()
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

func (s *csiSettings) addons() []cluster.Addon {
	if len(s.Drivers) == 0 {
		return nil
	}
	return []cluster.Addon{csi.Addon(s.config())}
}
