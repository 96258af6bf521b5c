package agent

import (
	"context"
	"crypto/tls"
	"errors"
	"net/http"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/probing"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// preStopSleep returns the StopDelay of a pod whose manifest has written it as the hook of its first container, or 0.
// Unlike a delay, a hook counts against the grace period, and runs whatever the container is stopped for.
func (a *Agent) preStopSleep(p *workload.Pod) time.Duration {
	if p.PreStop != nil || !followsKubelet(p) || a.cfg.Pretends {
		return 0
	}
	return p.StopDelay
}

func runHook(ctx context.Context, r runner.Running, run *podrun.Run, h *workload.Hook) error {
	switch {
	case h.HTTP != "":
		return RequestHook(ctx, r, h)
	case len(h.Command) > 0:
		return run.Exec(ctx, runner.Exec{Command: escapeReferences(h.Command)})
	}
	retry.Sleep(ctx, h.Sleep)
	return nil
}

// RequestHook sends the request of a hook with HTTP.
func RequestHook(ctx context.Context, r runner.Running, h *workload.Hook) error {
	request := h.AsProbe()
	request.Headers = map[string]string{"User-Agent": probing.HookAgent}
	for name, value := range h.Headers {
		request.Headers[http.CanonicalHeaderKey(name)] = value
	}

	err := checkStatus(ctx, r, request)
	if !followsKubelet(&r.Pod) {
		return err
	}

	// A kubelet tries again without TLS if the port has none, and is content with any answer.
	plain, isNoTLS := errors.AsType[tls.RecordHeaderError](err)
	if isNoTLS && string(plain.RecordHeader[:]) == "HTTP/" {
		request.HTTPS = false
		delete(request.Headers, "Authorization")
		err = checkStatus(ctx, r, request)
	}
	if _, isAnswered := errors.AsType[*probing.StatusError](err); isAnswered {
		return nil
	}
	return err
}

// checkStatus takes no notice of the response's body.
func checkStatus(ctx context.Context, r runner.Running, request workload.Probe) error {
	err := r.Check(ctx, request)
	if errors.As(err, new(*probing.BodyError)) {
		return nil
	}
	return err
}
