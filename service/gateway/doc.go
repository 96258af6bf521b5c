// Package gateway takes requests from outside to the endpoints of services: a reverse proxy, load balancer and API
// gateway for HTTP, gRPC, WebSocket, TLS, TCP and UDP.
//
//	routes, err := gateway.NewRoutes(gateway.Spec{
//		Listeners: []gateway.Listener{{Addr: ":8080"}},
//		Routes: []gateway.Route{
//			{
//				Name:     "api",
//				Matches:  []gateway.Match{{Prefix: "/api"}},
//				Backends: []gateway.Backend{{Service: "shop/api"}},
//			},
//			{Name: "site", Backends: []gateway.Backend{{Addrs: []string{"10.0.0.7:80", "10.0.0.8:80"}}}},
//		},
//	})
//	g, err := gateway.Open(gateway.Config{Routes: routes})
//	defer g.Close()
//	go g.Follow(ctx, tracker.Watch) // the endpoints of shop/api
//
// Package [github.com/clusterparts/clusterparts/service/gateway/kube] makes the routes from Ingress and Gateway API
// manifests. A [Gateway] is also an http.Handler for a server of your own.
//
// # Configuration is a value
//
// [NewRoutes] checks a whole [Spec] and compiles it into immutable [Routes]; [Gateway.SetRoutes] swaps the routes in
// one step, even under load. Sockets, connections to backends, health, limits, usage and upgraded connections belong to
// the gateway, and survive the swap.
//
// # Where to find what
//
//	to                                              use
//	choose a route                                  Listener.Host, Route.Hosts, Match
//	terminate TLS, or ask for client certificates   ServerTLS, Config.GetCertificate
//	pass TLS, TCP or UDP through                    StreamRoute
//	change a request or response                    HeaderChanges, Rewrite, Redirect, CORS, Compression, Route.GRPCWeb
//	release a canary, switch blue and green         Backend.Weight, StickyCookie; Match.Headers or Cookies
//	try something out                               Mirror, Fault
//	spread the load                                 Balance
//	survive failing endpoints                       HealthCheck, Ejection, Retry, Timeouts, Route.Failover
//	replace errors with pages of your own           ErrorPages, Route.Fallback
//	secure the way to a backend                     BackendTLS
//	admit only known clients                        Auth, Consumer, JWT
//	limit them, and bill them                       RateLimit, Quota, Counter, Gateway.TakeUsage
//	version an API                                  Match.Prefix, Headers or MediaType; Deprecation
//	combine several services                        Aggregate
//	see what happens                                Config.AccessLog; Stats, Endpoints and Explain of Gateway
//	find access checks that never apply             Routes.Warnings
//
// # What a backend gets
//
// Method, Host, path and query arrive byte for byte, unless the route rewrites them. The body is streamed, with framing
// of the gateway's own; for a backend that needs Content-Length, set Route.BufferRequestBody. Hop-by-hop headers and
// Proxy are removed. Names of headers lose their case, except for Config.HeaderSpellings.
//
// X-Forwarded-For, -Proto, -Host and -Port, X-Real-IP, [HeaderClientCert] and [HeaderConsumer] are set by the gateway.
// A client's own values are dropped, and so are its Forwarded and X-Scheme. Config.TrustedProxies may pass on their
// X-Forwarded-* and X-Scheme, or else their own elements of Forwarded, and the gateway adds its hop. They may pass on
// X-Real-IP if they name the client in no other way. X-Request-ID is the client's value if the client has sent at most
// 200 bytes, and is otherwise random. A valid W3C traceparent and its tracestate are passed on unchanged.
//
// An HTTP/1.1 connection to a backend that has carried NTLM or Negotiate credentials serves only that client's
// connection.
//
// # The gateway's own responses
//
// The gateway's own responses hold the status and its standard text. The reason is in the access log. A gRPC client
// gets the matching gRPC status.
//
//	400  a dot segment, plain or encoded; a path such as "//admin" that leads to other checks
//	     or backends if read leniently; "/ADMIN" or HEAD, if it would avoid Auth or Access
//	401  no valid credentials; 403 if they do not suffice
//	404  no listener or no route
//	405  CONNECT; only configured backends are ever dialed
//	408  an upload below Limits.UploadRate
//	411  a body without a length above Route.BufferRequestBody
//	413  a body above Route.MaxRequestBody
//	421  the TLS connection was made for another listener; browsers then open a new one
//	429  a rate limit or quota
//	500  a route without backend, or an invalid backend
//	502  a response that is not HTTP, or too large
//	503  no usable endpoint, or all connections failed
//	504  a timeout
//
// HTTP/3, WebSocket over HTTP/2 and caching are not included. DESIGN.md explains the implementation and the rejected
// alternatives.
package gateway
