package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
	"github.com/clusterparts/clusterparts/cluster/orchestrator"
	"github.com/clusterparts/clusterparts/examples/sandbox/api"
)

func serviceOf(node *orchestrator.Node) *api.Service {
	removeImage := func(ctx context.Context, name string) error {
		err := node.Registry.Remove(ctx, registry.Host+"/"+name, registry.RemoveOptions{})
		if errors.Is(err, image.ErrNotFound) {
			return nil
		}
		return err
	}

	service := api.New(node.Node, removeImage)
	service.ListImages = func(ctx context.Context) ([]api.Image, error) { return listImages(ctx, node.Registry) }
	return service
}

func listImages(ctx context.Context, from *registry.Registry) (images []api.Image, _ error) {
	all, err := from.List(ctx)
	for _, found := range all {
		if name, isOwn := strings.CutPrefix(found.Name, registry.Host+"/"); isOwn {
			images = append(images, api.Image{Name: name, Pushed: found.Pushed, HasFiles: len(found.Platforms) > 0})
		}
	}

	return images, err
}

// serve runs the API on each server. All state is in the cluster's store, so a client may ask any of them.
func (s *settings) serve(ctx context.Context, node *orchestrator.Node) error {
	if node.IsWorker() {
		return nil
	}

	if node.Registry != nil {
		node.Registry.AddUsers(api.SnapshotPrefix)
	}

	service := serviceOf(node)
	if err := service.Isolate(ctx, s.Closed); err != nil {
		return err
	}

	server := &http.Server{
		Addr:              s.Listen.String(),
		Handler:           service.Handler(s.Ports),
		ReadHeaderTimeout: 10 * time.Second,
		ReadTimeout:       10 * time.Minute,
		IdleTimeout:       2 * time.Minute,
		ErrorLog:          slog.NewLogLogger(node.Config().Logger.Handler(), slog.LevelInfo),
	}
	defer server.Close()

	// The gateway's listener must be closed before a node that is opened again calls serve.
	var gateway sync.WaitGroup
	defer gateway.Wait()

	ctx, stop := context.WithCancel(ctx)
	defer stop()

	go service.KeepIsolated(ctx, s.Closed)

	failed := make(chan error, 2)
	gateway.Go(func() {
		if err := service.ServeGateway(ctx, s.Ports, server.Handler); ctx.Err() == nil {
			failed <- err
		}
	})
	go func() { failed <- s.listen(server) }()

	select {
	case err := <-failed:
		return fmt.Errorf("serving the sandboxes' API: %w", err)
	case <-ctx.Done():
	}

	grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
	defer cancel()

	_ = server.Shutdown(grace) // Close cuts off the clients that still follow a command's output
	return nil
}

func (s *settings) listen(server *http.Server) error {
	if s.Certificate == "" {
		return server.ListenAndServe()
	}

	err := server.ListenAndServeTLS(s.Certificate, s.Key)
	if errors.Is(err, syscall.EADDRINUSE) && s.Listen.Port() == 443 {
		return fmt.Errorf(`%w; the gateway has that port, unless the settings say gateway: {https: "off"}`, err)
	}

	return err
}

// checkCertificate reads the files that a server's next start would read.
func checkCertificate(node *orchestrator.Node, next any) error {
	s := next.(*settings)
	if node.IsWorker() || s.Certificate == "" {
		return nil
	}

	if _, err := tls.LoadX509KeyPair(s.Certificate, s.Key); err != nil {
		return fmt.Errorf("custom.certificate: %w", err)
	}
	return nil
}
