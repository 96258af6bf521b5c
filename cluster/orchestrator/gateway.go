package orchestrator

import (
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/ingress"
	"github.com/clusterparts/clusterparts/service/gateway/kube"
)

// defaultHoldPorts is long enough for a restart, and short enough for clients to turn to another node after a stop.
const defaultHoldPorts = 30 * time.Second

// gatewaySettings are described in docs/configuration.md.
type gatewaySettings struct {
	HTTP      string    `json:"http"`
	HTTPS     string    `json:"https"`
	HoldPorts *duration `json:"holdPorts"`
	Grace     duration  `json:"grace"`
	Service   string    `json:"service"`

	PolicyNamespace string              `json:"policyNamespace"`
	PolicyLabels    clusterparts.Labels `json:"policyLabels"`

	Workers             workerSelector `json:"workers"`
	LoadBalancerWorkers workerSelector `json:"loadBalancerWorkers" fills:"loadbalancer.Config.Workers"`

	ACME     acmeSetting   `json:"acme"`
	Boundary kube.Boundary `json:"boundary"`
}

func (s *gatewaySettings) check() error {
	cfg := s.ingressConfig()
	return cfg.Validate()
}

// ingressConfig lacks ACME, which needs a file.
func (s *gatewaySettings) ingressConfig() ingress.Config {
	cfg := ingress.Config{
		HTTP:      s.HTTP,
		HTTPS:     s.HTTPS,
		HoldPorts: defaultHoldPorts,
		Grace:     time.Duration(s.Grace),
		Service:   s.Service,
		Workers:   s.Workers.selector,
		Boundary:  s.Boundary,

		PolicyNamespace: s.PolicyNamespace,
		PolicyLabels:    s.PolicyLabels,
	}
	if s.HoldPorts != nil {
		cfg.HoldPorts = time.Duration(*s.HoldPorts)
	}

	return cfg
}

// gatewayAddons returns the addons through which clients outside the cluster reach its services. A worker always has
// both, and does what its server's settings select it for.
func (s *settings) gatewayAddons() []cluster.Addon {
	return []cluster.Addon{
		{Name: "ingress", Open: s.openIngress},
		{Name: "loadbalancer", Open: s.openLoadBalancer},
	}
}

func (s *settings) openIngress(n *cluster.Node) (_ cluster.Attachment, err error) {
	cfg := s.Gateway.ingressConfig()
	if n.IsWorker() {
		cfg.Workers = new(clusterparts.Selector)
		cfg.KeepSecrets = s.Workers.KeepSecrets
		return ingress.Addon(cfg).Open(n)
	}

	cfg.ACME, err = s.Gateway.ACME.load()
	if err != nil {
		return cluster.Attachment{}, err
	}

	return ingress.Addon(cfg).Open(n)
}

// workerSelector is a setting in the notation of "kubectl get -l". An empty text selects no worker, although it is the
// selector of everything: that would give all workers the keys by a slip.
type workerSelector struct{ selector *clusterparts.Selector }

func (w *workerSelector) UnmarshalJSON(data []byte) error {
	var text string
	err := json.Unmarshal(data, &text)
	if err == nil && strings.TrimSpace(text) != "" {
		w.selector, err = clusterparts.ParseSelector(text)
	}
	if err != nil {
		return fmt.Errorf(`is %.80s; must be a selector of labels, such as "role=edge"`, data)
	}

	return nil
}
