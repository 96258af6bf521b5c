package orchestrator

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/chans"
)

func TestServeStopsTheNodeOnlyIfItFails(t *testing.T) {
	windDown := func(ctx context.Context) error {
		<-ctx.Done()
		time.Sleep(time.Second)
		return ctx.Err()
	}

	for name, c := range map[string]struct {
		serve func(context.Context) error
		want  string
	}{
		"nothing to do":  {serve: func(context.Context) error { return nil }},
		"until the stop": {serve: windDown},
		"an error":       {func(context.Context) error { return errors.New("port in use") }, "port in use"},
		"a panic":        {func(context.Context) error { panic("slip") }, "panic in the program's service: slip"},
	} {
		synctest.Test(t, func(t *testing.T) {
			hasReturned := false
			n := &Node{program: new(program)}
			n.program.Serve = func(ctx context.Context, _ *Node) error {
				defer func() { hasReturned = true }()
				return c.serve(ctx)
			}

			failed, stop := n.startServing(t.Context())
			synctest.Wait()
			if stops := chans.IsClosed(failed); stops != (c.want != "") {
				t.Errorf("%s: the node stops: %t", name, stops)
			}

			err := stop()
			if (err != nil) != (c.want != "") || err != nil && !strings.Contains(err.Error(), c.want) {
				t.Errorf("%s: got %v; want %q", name, err, c.want)
			}
			if !hasReturned {
				t.Errorf("%s: stop has not waited", name)
			}
		})
	}
}
