package workload

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/scheduler"
)

// AnnotationHostPorts asks for host ports that the node chooses, on the pod or pod template of a manifest, where
// "hostPort: 0" means no host port. The value lists ports of the containers with commas between them, each as its name,
// its number, or its number and protocol: "game,8080,7777/UDP".
const AnnotationHostPorts = "clusterparts.github.io/host-ports"

func formatPortAndProtocol(port clusterparts.PodPort) string {
	return fmt.Sprintf("%d/%s", port.Port, orTCP(port.Protocol))
}

// readChosenHostPorts needs the ports of the containers.
func (r podReader) readChosenHostPorts(path string) {
	p := r.pod
	list := p.Annotations[AnnotationHostPorts]
	if list == "" {
		return
	}

	at := joinPath(path, "metadata.annotations["+AnnotationHostPorts+"]")
	for _, name := range strings.SplitN(list, ",", maxPortsWithChoice) {
		name = strings.TrimSpace(name)
		i := slices.IndexFunc(p.Ports, func(port clusterparts.PodPort) bool {
			return name == port.Name || name == strconv.Itoa(int(port.Port)) || name == formatPortAndProtocol(port)
		})

		switch {
		case i >= 0 && name != "":
			port := p.Ports[i]
			p.HostPorts = append(p.HostPorts, scheduler.HostPort{Protocol: orTCP(port.Protocol)})
			p.PortMappings = append(p.PortMappings, PortMapping{Pod: port.Port, Protocol: port.Protocol})
		case r.whole: // the first reading lacks the ports of the other containers
			reason := fmt.Sprintf("has %.40q, which is no port of the containers", name)
			r.nearMisses = append(r.nearMisses, manifest.Fault{Path: at, Reason: reason})
		}
	}
}

// exportChosenHostPorts returns the value of AnnotationHostPorts.
func (p *Pod) exportChosenHostPorts() string {
	var list []string
	for i, target := range p.HostPortTargets() {
		if p.HostPorts[i].Port == 0 {
			list = append(list, formatPortAndProtocol(target))
		}
	}

	return strings.Join(list, ",")
}
