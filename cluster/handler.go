package cluster

import (
	"cmp"
	"net/http"

	"github.com/clusterparts/clusterparts/cluster/internal/control/page"
	"github.com/clusterparts/clusterparts/promtext"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// Handler returns an HTTP handler that shows the cluster as this node sees it:
//
//	/            a dashboard that updates itself: nodes, sets, pods, services, routes, volumes, allowed traffic,
//	             events and the store; CPU and memory usage, and the gateways' requests; a view of each pod, set
//	             and node
//	/state.json  the dashboard's data; ?filter=web+node=n1 selects pods by words, and by node=, set= and state=;
//	             ?nodes=zone-a selects nodes; ?view=pod/default/web-0, set/default/web or node/n1 shows one object
//	/metrics     [Node.Stats] for Prometheus, with the names of prom.Collector("cluster", node.Stats), and the
//	             metrics of the addons
//	/healthz     200 until the node has stopped, then 503
//	/readyz      200 while the node has caught up and has its lease; otherwise 503 with the reason, also while the
//	             node is drained or its certificate is not valid, when a part has stopped, and once Shutdown has begun
//
// Mount the handler at the root or under any prefix:
//
//	mux.Handle("/cluster/", http.StripPrefix("/cluster", node.Handler()))
//
// The handler has no authentication: anyone who can reach it sees names, addresses, policies and messages. The handler
// never shows a pod's arguments, Env, Data, annotations or log. But messages quote the errors of Config.Run and of
// probes, which may contain the name of a program, the path of an HTTP probe, or the output of a failed probe's
// Command. The handler changes nothing, and allows only GET and HEAD. Package cluster/apiserver serves the same
// dashboard with a login, and adds logs, images and actions.
//
// Over plain HTTP on a loopback address, the handler serves only localhost, IP addresses and Config.Hosts, so that no
// web page can read it. Other hosts get status 403.
//
// The handler reads only this node's memory, so it also answers before the node is ready, without a majority, and after
// Close. It then calls no node Up, but Unknown, or Unreachable if gossip has lost it. No work is done between requests,
// with one exception: a request makes the node fetch, for the next request, the [Node.Usage] of the selected pods from
// at most 200 nodes, and the counters of all gateways.
//
// All viewers share one state, which is computed at most twice a second, and less often if computing would take more
// than about a tenth of the time. Each state serves 32 different queries; further queries get status 429 until the next
// state. Long lists are cut, keeping the entries that have problems, and a list's member "omitted" counts the rest.
// Later versions may add members to the JSON.
func (n *Node) Handler() http.Handler { return n.wiring.handler() }

// handler alone refers to the page, so that the linker drops it from a program that does not call Handler.
func (w *wiring) handler() http.Handler {
	w.pageOnce.Do(func() { w.page = w.newPage() })
	return w.page
}

func (w *wiring) newPage() http.Handler {
	p := &w.parts
	return page.NewHandler(w.ctx, page.Sources{
		Cluster:          w.cfg.Cluster,
		Node:             w.name,
		Addr:             w.addr,
		Hosts:            w.cfg.Hosts,
		Network:          w.cfg.PodNetwork,
		Store:            w.Store,
		Tables:           &w.Tables,
		Members:          w.Members,
		Endpoints:        w.Endpoints,
		Policy:           w.Policy,
		Enforcer:         w.Enforcer,
		DryRun:           p.Enforcer != nil && p.Enforcer.DryRun,
		ProxyChecks:      p.Proxy != nil && p.Proxy.Admit == nil && p.Proxy.Mode == proxy.Userspace,
		View:             w.caches.Load,
		Loaded:           w.planes.Loaded,
		WaitEndpoints:    w.planes.WaitEndpoints,
		UnservedServices: w.unservedServices,
		UnreachableNodes: func() []string { return w.network.Unreachable() },
		Leader:           w.Leader,
		Health:           w.health,
		Events:           w.events.Latest,
		Metrics:          w.metrics,
		Usage:            w.usage.Cached,
		Traffic:          w.usage.CachedTraffic,
	})
}

func (w *wiring) health() page.Health {
	h := page.Health{Waiting: w.describeWait()}
	switch {
	case w.ctx.Err() != nil:
		h.Stopped = "it has stopped: " + w.cause().Error()
		h.Unready = h.Stopped
	case w.shuttingDown.Load():
		h.Unready = "it is shutting down"
	case h.Waiting != "":
		h.Unready = h.Waiting
	case w.isDraining():
		h.Unready = "it is draining"
	default:
		h.Unready = cmp.Or(w.conditions.WhyUnready(), w.describeBrokenPart())
	}

	return h
}

// describeBrokenPart names a part that does not do its work although the node goes on, or returns "".
func (w *wiring) describeBrokenPart() string {
	switch {
	case w.Store != nil && w.Store.Stats().DiskFull:
		return "its store takes no writes, since the disk is full"
	case w.Proxy != nil && w.Proxy.Err() != nil:
		return "its proxy has stopped: " + w.Proxy.Err().Error()
	case w.DNS != nil && w.DNS.Err() != nil:
		return "its DNS server has stopped: " + w.DNS.Err().Error()
	case w.Enforcer != nil && w.Enforcer.Err() != nil:
		return "its policies are not enforced: " + w.Enforcer.Err().Error()
	}

	return ""
}

func (w *wiring) metrics() []byte {
	stats := w.stats()
	text := promtext.Encode("cluster", stats)
	for _, a := range w.attachedAddons() {
		text = append(text, promtext.Encode("cluster_addon_"+a.name, stats.Addons[a.name])...)
	}
	return text
}
