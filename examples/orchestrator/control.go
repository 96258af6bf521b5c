package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"time"
)

// A command reaches the running node as an HTTP request on a socket that only root can open. The query has the command
// line, and the bodies are its input and output. Its error is a trailer, since it may follow output.
const errorTrailer = "Command-Error"

// askNode has the running node serve the call.
func askNode(ctx context.Context, c *call) error {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", c.settings.path(controlSocket))
	if errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("only root may ask the node: %w", err)
	} else if err != nil {
		return fmt.Errorf(`no node is running in %s; start it with "orchestrator up": %w`, c.settings.Dir, err)
	}
	defer conn.Close()

	request, err := http.NewRequestWithContext(ctx, http.MethodPost,
		"http://node/?"+url.Values{"line": c.line}.Encode(), c.in)
	if err != nil {
		return err
	}

	transport := &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) {
		return conn, nil
	}}

	response, err := transport.RoundTrip(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()

	if _, err := io.Copy(c.out, response.Body); err != nil {
		return err
	} else if response.StatusCode != http.StatusOK {
		return errors.New(response.Status)
	} else if text := response.Trailer.Get(errorTrailer); text != "" {
		return errors.New(text)
	}

	return nil
}

// openControlSocket comes after the directory is locked, so what it removes is a dead node's.
func (n *node) openControlSocket() error {
	socket := n.settings.path(controlSocket)
	if err := errors.Join(os.RemoveAll(filepath.Dir(socket)), os.Mkdir(filepath.Dir(socket), 0o700)); err != nil {
		return err
	}

	return n.listenAndServe("unix", socket, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Trailer", errorTrailer)
		if err := n.serveCommand(w, r); err != nil {
			_, _ = io.Copy(io.Discard, r.Body) // or the caller would only see a broken pipe
			w.Header().Set(errorTrailer, fmt.Sprintf("%.1000s", err))
		}
	}))
}

func (n *node) serveCommand(w io.Writer, r *http.Request) error {
	c, err := parseCommandLine(r.URL.Query()["line"])
	c.in, c.out = r.Body, w
	switch {
	case err != nil || c.serve == nil:
		return errors.Join(errors.New("the running node is of another version; restart it"), err)
	case n.IsWorker() && !c.onWorkers:
		return errors.New("this node is a worker; run the command on a server")
	case c.name != "status":
		ctx, cancel := context.WithTimeout(r.Context(), 10*time.Second)
		defer cancel()
		if err := n.WaitReady(ctx); err != nil {
			return err
		}
	}

	return c.serve(n, r.Context(), c)
}

func (n *node) listenAndServe(network, addr string, handler http.Handler) error {
	listener, err := net.Listen(network, addr)
	if err != nil {
		return err
	}

	server := &http.Server{Handler: handler, ReadHeaderTimeout: 10 * time.Second, IdleTimeout: 2 * time.Minute}
	go func() {
		if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			n.log.Error("a listener has failed", "address", addr, "error", err)
		}
	}()

	n.closers = append(n.closers, func() error {
		ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
		defer cancel()
		_ = server.Shutdown(ctx) // "leave" ends after the node; Close cuts off what takes longer
		return server.Close()
	})

	return nil
}
