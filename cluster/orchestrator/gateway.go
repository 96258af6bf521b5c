package orchestrator

import (
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/ingress"
	"github.com/clusterparts/clusterparts/cluster/loadbalancer"
)

type gatewaySettings struct {
	HTTP  string `json:"http"`
	HTTPS string `json:"https"`
	ACME  string `json:"acme"`
}

// gatewayAddons returns the addons through which clients outside the cluster reach its services.
func (s *settings) gatewayAddons() []cluster.Addon {
	gateway := ingress.Config{HTTP: s.Gateway.HTTP, HTTPS: s.Gateway.HTTPS}
	if s.Gateway.ACME != "" {
		gateway.ACME = &ingress.ACME{Directory: s.Gateway.ACME}
	}

	addons := []cluster.Addon{ingress.Addon(gateway)}
	if pool := s.Network.LoadBalancers; len(pool) > 0 {
		addons = append(addons, loadbalancer.Addon(loadbalancer.Config{Pool: pool}))
	}

	return addons
}
