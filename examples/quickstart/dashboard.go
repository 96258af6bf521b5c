package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"strconv"
	"time"
)

// listenerEnv has the descriptor of the dashboard's listener, for the process in the network namespace.
const listenerEnv = "CLUSTERPARTS_QUICKSTART_LISTENER"

// listenForBrowser returns a listener on the loopback interface of the user's own network.
func listenForBrowser() (net.Listener, error) {
	fd, err := strconv.Atoi(os.Getenv(listenerEnv))
	if err != nil {
		return net.Listen("tcp", "127.0.0.1:0")
	}

	inherited := os.NewFile(uintptr(fd), "dashboard")
	defer inherited.Close()

	return net.FileListener(inherited)
}

// serveDashboard serves a node's page until ctx ends.
func (s *story) serveDashboard(ctx context.Context) error {
	s.stopLoad()

	server := &http.Server{Handler: s.anyNode().Handler(), ReadHeaderTimeout: time.Minute}
	defer server.Close()
	defer context.AfterFunc(ctx, func() { server.Close() })()

	s.beginStep("stay", "The cluster stays, without the crashed n4, until you press Ctrl-C.")
	s.printf("dashboard: http://%s/", s.dashboard.Addr())

	began := time.Now()
	if err := server.Serve(s.dashboard); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("serving the dashboard: %w", err)
	}

	s.stayed = time.Since(began)
	s.endStep(nil)
	return nil
}
