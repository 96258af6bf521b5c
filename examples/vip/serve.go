package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/examples/internal/cli"
	"github.com/clusterparts/clusterparts/examples/internal/manifests"
	"github.com/clusterparts/clusterparts/service"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// runProxy serves the services until ctx ends. It checks the manifests for changes every second.
func runProxy(ctx context.Context, in *input, opt options, stdout io.Writer) (err error) {
	files := manifests.NewFiles(opt.paths...)
	tracker, err := in.loadTracker(ctx)
	switch {
	case ctx.Err() != nil:
		return nil
	case err != nil:
		return err
	}

	vips, err := proxy.Open(opt.proxy)
	switch {
	case errors.Is(err, proxy.ErrInUse):
		return fmt.Errorf("%w: perhaps by another vip; choose another with -table", err)
	case err != nil:
		return err
	}
	defer func() { err = errors.Join(err, vips.Close()) }()

	opt.proxy.Mode = vips.Mode()
	v := statusView{vips: vips, opt: opt, out: stdout, live: opt.json || cli.IsTerminal(stdout)}
	tick := time.NewTicker(time.Second)
	defer tick.Stop()

	for next, shown := tracker, time.Now(); ; {
		changed := next != nil
		if changed {
			tracker = next
			if err := applyServices(ctx, vips, tracker); err != nil && ctx.Err() == nil {
				return err
			}
		}

		if changed || v.live || opt.counters > 0 && time.Since(shown) >= opt.counters {
			shown = time.Now()
			switch err := v.showStatus(ctx, tracker); {
			case errors.Is(err, syscall.EPIPE) && ctx.Err() == nil:
				return err // the reader of the output is gone
			case err != nil && ctx.Err() == nil && !v.failed:
				v.failed = true
				in.Say("cannot show the status: %v", err)
			}
		}

		select {
		case <-ctx.Done():
			if opt.counters > 0 {
				return v.showStatus(context.WithoutCancel(ctx), tracker)
			}
			return nil
		case <-tick.C:
		}

		next = nil
		if files.Changed() {
			next, err = in.loadTracker(ctx)
			if err != nil && ctx.Err() == nil {
				in.Say("keeping the previous services: %v", err)
			}
		}
	}
}

// applyServices gives the tracker's services to the proxy, which logs those that it rejects.
func applyServices(ctx context.Context, vips *proxy.Proxy, tracker *service.Tracker) error {
	services, err := clusterparts.Collect(ctx, tracker.Watch)
	if err != nil {
		return err
	}

	all := make([]clusterparts.Service, 0, len(services))
	for _, s := range services {
		all = append(all, s)
	}

	if err := vips.Apply(ctx, all); isDataPlaneError(err) {
		return err
	}

	return nil
}

// isDataPlaneError reports whether err contains anything other than rejected services.
func isDataPlaneError(err error) bool {
	if many, ok := err.(interface{ Unwrap() []error }); ok {
		return slices.ContainsFunc(many.Unwrap(), isDataPlaneError)
	}
	var refused *clusterparts.FieldError
	return err != nil && !errors.As(err, &refused)
}
