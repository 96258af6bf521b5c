package runner

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// maxServiceVariables keeps a crowded namespace from filling a process's environment.
const maxServiceVariables = 1000

// ServiceVariables returns a new map with the variables by which a process finds the services of its namespace without
// DNS, as in Kubernetes: <NAME>_SERVICE_HOST is the first virtual IP, <NAME>_SERVICE_PORT the first port, and
// <NAME>_SERVICE_PORT_<PORT> each named port. The map has the services that exist now, in the order of their names,
// until there are about 1,000 variables. A service without a virtual IP, or whose name begins with a digit, is left
// out. The map is empty without a Store or a LocalKV, or if ctx or the store has ended.
func (r Running) ServiceVariables(ctx context.Context) map[string]string {
	return r.serviceVariables(ctx, false)
}

// ServiceLinks is ServiceVariables with the variables of Docker's links too, as Kubernetes has them: <NAME>_PORT is
// tcp://ADDRESS:PORT of the first port, and each port has <NAME>_PORT_<NUMBER>_<PROTOCOL>, also with _PROTO, _PORT and
// _ADDR.
func (r Running) ServiceLinks(ctx context.Context) map[string]string {
	return r.serviceVariables(ctx, true)
}

func (r Running) addLinks(env map[string]string, s clusterparts.Service) {
	prefix := variableName("", s.Name) + "_PORT"
	for _, port := range slices.Backward(s.Ports) {
		protocol := strings.ToLower(string(cmp.Or(port.Protocol, clusterparts.TCP)))
		addr := r.translateAddr(port.Protocol, s.VIPs[0], port.Port)
		link := protocol + "://" + addr.String()
		name := variableName(prefix, "_"+strconv.Itoa(int(port.Port))+"_"+protocol)
		env[prefix] = link
		env[name] = link
		env[name+"_PROTO"] = protocol
		env[name+"_PORT"] = strconv.Itoa(int(addr.Port()))
		env[name+"_ADDR"] = addr.Addr().String()
	}
}

func (r Running) serviceVariables(ctx context.Context, withLinks bool) map[string]string {
	env := map[string]string{}
	for s := range r.services(ctx) {
		if len(env) >= maxServiceVariables {
			break
		}
		if s.Name < "a" {
			continue
		}
		if withLinks {
			r.addLinks(env, s)
		}

		prefix := variableName("", s.Name) + "_SERVICE_"
		env[prefix+"HOST"] = r.translateAddr(clusterparts.TCP, s.VIPs[0], 0).Addr().String()
		for i, port := range s.Ports {
			number := strconv.Itoa(int(r.translateAddr(port.Protocol, s.VIPs[0], port.Port).Port()))
			if i == 0 {
				env[prefix+"PORT"] = number
			}
			if port.Name != "" {
				env[variableName(prefix+"PORT_", port.Name)] = number
			}
		}
	}

	return env
}

// ServiceHosts returns lines of /etc/hosts for a pod without [Running.DNS]: the virtual IPs of the services that its
// namespace has now, under the names that DNS has for the services in cluster.local. The result is empty without a
// Store or a LocalKV, or if ctx or the store has ended.
func (r Running) ServiceHosts(ctx context.Context) (lines []byte) {
	for s := range r.services(ctx) {
		for _, vip := range s.VIPs {
			lines = fmt.Appendf(lines, "%v %[2]s.%[3]s.svc.cluster.local %[2]s.%[3]s.svc %[2]s.%[3]s %[2]s\n",
				vip, s.Name, r.Namespace)
		}
	}
	return lines
}

// services yields those of the pod's namespace that have a virtual IP.
func (r Running) services(ctx context.Context) iter.Seq[clusterparts.Service] {
	return func(yield func(clusterparts.Service) bool) {
		share := r.LocalKV
		if r.Store != nil {
			share = r.Store
		} else if share == nil {
			return
		}

		for kv, err := range share.Range(ctx,
			raftstore.Range{Prefix: workload.Prefix + "services/" + r.Namespace + "/"}, raftstore.Local()) {
			var s clusterparts.Service
			if err != nil || json.Unmarshal(kv.Value, &s) == nil && len(s.VIPs) > 0 && !yield(s) {
				return
			}
		}
	}
}
