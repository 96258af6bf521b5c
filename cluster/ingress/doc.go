// Package ingress is the way into a cluster: a gateway on each node that has this addon.
//
//	cfg.Addons = append(cfg.Addons, ingress.Addon(ingress.Config{})) // ports 80 and 443
//	node, err := cluster.Open(cfg)
//	...
//	_, err = node.Routes.Put(ctx, "default/shop", workload.Route{Hosts: []string{"shop.example.com"}, Service: "web"})
//	status, err := node.WaitServing(ctx, "Route", "default/shop")
//
// The gateways serve the rows of Tables.Routes, and the Ingresses and objects of the Gateway API that Apply has stored.
// They are those of package service/gateway, and read the objects as package service/gateway/kube does. Requests go
// straight to the pods. A pod gets its signal to stop only when no gateway sends to it any more, so a rollout fails no
// request.
//
// Certificates come from Secrets. With [Config].ACME the cluster orders them, once for all nodes, and renews them.
//
// One of the nodes, elected in the store, writes each object's status, once all gateways serve what it says.
// https://github.com/clusterparts/clusterparts/blob/main/docs/library/ingress.md is the guide.
package ingress
