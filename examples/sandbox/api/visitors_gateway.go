package api

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	// visitorsService leads from the gateway of each server to that server's ServeGateway.
	visitorsService = "visitors"
	// visitorsAddr is the same on all servers, so each gateway asks its own.
	visitorsAddr = "127.0.0.80:29983"

	annotationPrefix = "nginx.ingress.kubernetes.io/"
)

// streamingAnnotations let a route pass uploads on as they come, and keep a silent stream open for an hour.
func streamingAnnotations() map[string]string {
	return map[string]string{
		annotationPrefix + "proxy-request-buffering": "off",
		annotationPrefix + "proxy-read-timeout":      "3600",
	}
}

// explainingAnnotations also have the service word the gateway's own errors.
func explainingAnnotations() map[string]string {
	all := streamingAnnotations()
	all[annotationPrefix+"default-backend"] = visitorsService
	all[annotationPrefix+"custom-http-errors"] = "502,503,504"
	all[annotationPrefix+"disable-proxy-intercept-errors"] = "true"
	return all
}

// ServeGateway answers for the host names in ports.Domain that have no route of their own at this server's gateway, and
// tells visitors why an exposed port does not answer. handler is the result of [Service.Handler]; the gateway gets no
// way to the API. ServeGateway always returns an error: ctx's, or why it cannot listen or write the route.
func (s *Service) ServeGateway(ctx context.Context, ports Ports, handler http.Handler) error {
	listener, err := s.node.Config().PodNetwork.Network.Listen(ctx, "tcp", visitorsAddr)
	if err != nil {
		return fmt.Errorf("listening for the gateway: %w", err)
	}
	defer listener.Close()

	route := func(tx *raftstore.Tx) error { return s.routeVisitorsTx(tx, ports) }
	if _, err := s.keepTrying(ctx, "routing the host names of sandboxes", route); err != nil {
		return err
	}

	server := &http.Server{
		Handler:           ports.onlyForSandboxes(handler),
		ReadHeaderTimeout: time.Minute,
		ErrorLog:          slog.NewLogLogger(s.log.Handler(), slog.LevelInfo),
	}
	defer server.Close()
	defer context.AfterFunc(ctx, func() { server.Close() })()

	if err := server.Serve(listener); ctx.Err() == nil {
		return fmt.Errorf("serving the gateway: %w", err)
	}

	return ctx.Err()
}

func (p Ports) onlyForSandboxes(handler http.Handler) http.HandlerFunc {
	return func(out http.ResponseWriter, in *http.Request) {
		if _, _, isOfSandbox := p.parseHost(in.Host); !isOfSandbox {
			http.Error(out, "The host names of sandboxes are PORT-ID."+p.Domain, http.StatusNotFound)
			return
		}
		handler.ServeHTTP(out, in)
	}
}

func (s *Service) routeVisitorsTx(tx *raftstore.Tx, ports Ports) error {
	const key = namespace + "/" + visitorsService

	err := s.node.Services.PutTx(tx, key, clusterparts.Service{
		Headless: true,
		Ports:    []clusterparts.ServicePort{{Name: "http", Port: 80}},
	})
	if err != nil {
		return err
	}

	addr := netip.MustParseAddrPort(visitorsAddr)
	err = s.node.Slices.PutTx(tx, key, clusterparts.EndpointSlice{
		Service:   visitorsService,
		Ports:     []clusterparts.EndpointPort{{Name: "http", Port: addr.Port()}},
		Endpoints: []clusterparts.Endpoint{{Addr: addr.Addr(), Ready: true, Serving: true}},
	})
	if err != nil {
		return err
	}

	return s.node.Routes.PutTx(tx, key, workload.Route{
		Hosts:       []string{"*." + ports.Domain},
		Service:     visitorsService,
		Secret:      ports.Secret,
		Annotations: streamingAnnotations(),
	})
}
