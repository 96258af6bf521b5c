package orchestrator

import (
	"fmt"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/nodeapi"
)

const kubeletPort = "10250"

type nodeAPISettings struct {
	Listen string `json:"listen"`
}

func (s *nodeAPISettings) check() error {
	if s.Listen != "off" && (nodeapi.Config{Listen: s.Listen}).Validate() != nil {
		return fmt.Errorf(`nodeAPI.listen: is %.80q; must be host:port or "off", with a port up to 65535`, s.Listen)
	}
	return nil
}

// nodeAPIConfig opens the port unasked only on a server whose API is at its default address too, since an operator who
// has moved that port cares where the node listens. Such a port must not keep an upgraded node from starting.
func (s *settings) nodeAPIConfig(isWorker bool) nodeapi.Config {
	switch listen := s.NodeAPI.Listen; {
	case listen == "off":
		return nodeapi.Config{}
	case listen == "" && !isWorker && s.API.Listen == ":"+apiPort:
		return nodeapi.Config{Listen: ":" + kubeletPort, Optional: true}
	default:
		return nodeapi.Config{Listen: listen}
	}
}

// nodeAPIAddon chooses its Config when it is opened, since only the node knows its role.
func (s *settings) nodeAPIAddon() cluster.Addon {
	addon := nodeapi.Addon(nodeapi.Config{})
	addon.Open = func(n *cluster.Node) (cluster.Attachment, error) {
		return nodeapi.Addon(s.nodeAPIConfig(n.IsWorker())).Open(n)
	}
	return addon
}
