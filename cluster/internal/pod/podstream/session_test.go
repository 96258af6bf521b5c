package podstream

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"

	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// sessionOn returns the session of a pod whose node has these handlers.
func sessionOn(handlers map[string]peer.Handler) *session.Session {
	node := &peer.Endpoint{Node: "w1"}
	caller := &peer.Endpoint{Relay: func(ctx context.Context, _ string) (net.Conn, error) {
		near, far := net.Pipe()
		go node.ServeConnection(ctx, far, handlers)
		return near, nil
	}}

	return NewClient(Config{
		UntilStopped: context.WithCancel,
		ReadPod: func(context.Context, string) (table.Row[workload.Pod], error) {
			return table.Row[workload.Pod]{Value: workload.Pod{Status: workload.PodStatus{Node: "w1"}}}, nil
		},
		Dial: func(ctx context.Context, to, request string, args any) (*peer.Conn, error) {
			return caller.Dial(ctx, to, netip.AddrPort{}, request, args)
		},
	}).Session("default/box")
}

// floodingPods answer each read with bytes that never end.
type floodingPods struct{ Pods }

func (floodingPods) Session(context.Context, string, uint64, string) (session.Backend, <-chan struct{}, error) {
	flood := func(_ context.Context, _ string, to io.Writer, _ session.ReadOptions) error {
		for {
			if _, err := io.WriteString(to, "more"); err != nil {
				return err
			}
		}
	}
	return session.Backend{ReadFile: flood}, nil, nil
}

func TestCallerKeepsToMaxBytesWhateverTheNodeSends(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := &Server{Pods: floodingPods{}}

		var got strings.Builder
		err := sessionOn(server.Handlers()).ReadFile(t.Context(), "/a", &got, session.ReadOptions{MaxBytes: 10})
		if !errors.Is(err, session.ErrLimit) || got.Len() > 10 {
			t.Errorf("%d bytes, %v; want at most 10, and ErrLimit", got.Len(), err)
		}
	})
}

// podsWith give each session the same backend.
type podsWith struct {
	Pods
	backend session.Backend
}

func (p podsWith) Session(context.Context, string, uint64, string) (session.Backend, <-chan struct{}, error) {
	return p.backend, nil, nil
}

func TestCallerRefusesAnOverlongListOfCommands(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for count, want := range map[int]error{session.MaxCommands: nil, 5000: session.ErrLimit} {
			list := func(context.Context) ([]session.CommandStatus, error) {
				return make([]session.CommandStatus, count), nil
			}

			server := &Server{Pods: podsWith{backend: session.Backend{Commands: list}}}
			got, err := sessionOn(server.Handlers()).Commands(t.Context())
			if !errors.Is(err, want) || err == nil && len(got) != count {
				t.Errorf("%d of %d commands, %v; want %v", len(got), count, err, want)
			}
		}
	})
}

func TestInputThatFailsWithAWrappedEOFIsNotWhole(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		write := func(_ context.Context, _ string, content io.Reader, _ session.WriteOptions) error {
			_, err := io.ReadAll(content)
			if err == nil {
				t.Error("the node takes a part for the whole file")
			}
			return err
		}

		failure := fmt.Errorf("downloading: %w", io.EOF)
		content := io.MultiReader(strings.NewReader("a part"), iotest.ErrReader(failure))
		server := &Server{Pods: podsWith{backend: session.Backend{WriteFile: write}}}

		err := sessionOn(server.Handlers()).WriteFile(t.Context(), "/a", content, session.WriteOptions{})
		if !errors.Is(err, failure) {
			t.Errorf("%v; want %v", err, failure)
		}
	})
}
