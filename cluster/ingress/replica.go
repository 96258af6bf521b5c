package ingress

import (
	"encoding/json"
	"log/slog"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/service/gateway"
	"github.com/clusterparts/clusterparts/service/gateway/kube"
)

// replica makes a gateway serve snapshots, without the store. It is not safe for concurrent use.
type replica struct {
	controller *kube.Controller
	extendSpec func(*gateway.Spec) error // the application's
	log        *slog.Logger

	rows       rows
	challenges map[string]challenge
	isServing  bool // the gateway has routes, and has bound the listeners of Ingresses
}

func newReplica(g *gateway.Gateway, options kube.Options, log *slog.Logger) (*replica, error) {
	controller, err := kube.NewController(kube.Config{Gateway: g, Options: options, Logger: log})
	if err != nil {
		return nil, err
	}

	return &replica{
		controller: controller,
		extendSpec: options.ExtendSpec,
		log:        log,
		challenges: map[string]challenge{},
	}, nil
}

// apply ignores the errors of the controller's setters. The controller logs what it refuses, and otherwise fails only
// when it is closed.
func (r *replica) apply(next rows) {
	changed, deleted := next.changesSince(r.rows)
	r.rows = next

	for key, value := range changed {
		if err := r.setRow(key, value); err != nil {
			r.log.Warn("a part of the routes cannot be read", "key", key, "error", err)
		}
	}

	for _, key := range deleted {
		if key == boundaryRow {
			_ = r.controller.SetBoundary(nil)
		}

		if object, isObject := strings.CutPrefix(key, objectRows); isObject {
			_ = r.controller.DeleteObject(object)
		}

		if token, isChallenge := strings.CutPrefix(key, challengeRows); isChallenge {
			delete(r.challenges, token)
			r.serveChallenges()
		}
	}

	r.sync()

	// A service also goes when the routes no longer need it. Until the sync, the old routes did.
	for _, key := range deleted {
		if service, isService := strings.CutPrefix(key, serviceRows); isService {
			_ = r.controller.DeleteService(service)
		}
	}

	if len(deleted) > 0 {
		r.sync()
	}
}

// setRow ignores the kinds of rows that later versions add.
func (r *replica) setRow(key string, value json.RawMessage) error {
	if key == boundaryRow {
		return r.setBoundary(value)
	}

	kind, name, _ := strings.Cut(key, "/")
	switch kind + "/" {
	case objectRows:
		return r.setObject(name, value)
	case serviceRows:
		return r.setService(value)
	case challengeRows:
		return r.setChallenge(name, value)
	}

	return nil
}

func (r *replica) setBoundary(value json.RawMessage) error {
	var boundary *kube.Boundary
	if err := json.Unmarshal(value, &boundary); err != nil {
		return err
	}
	return r.controller.SetBoundary(boundary)
}

func (r *replica) setObject(key string, value json.RawMessage) error {
	var row objectRow
	if err := json.Unmarshal(value, &row); err != nil {
		return err
	}

	object, invalid := kube.Decode(row.Manifest)
	if invalid != nil {
		_ = r.controller.DeleteObject(key)
		if lastValid, err := kube.Decode(row.LastValid); err == nil {
			_ = r.controller.SetObject(lastValid)
		}
	}

	_ = r.controller.SetObject(object)
	return nil
}

func (r *replica) setService(value json.RawMessage) error {
	var row serviceRow
	if err := json.Unmarshal(value, &row); err != nil {
		return err
	}

	row.Service.Slices = slices.DeleteFunc(row.Slices, func(s *clusterparts.EndpointSlice) bool { return s == nil })
	_ = r.controller.SetService(row.Service)
	return nil
}

func (r *replica) setChallenge(token string, value json.RawMessage) error {
	var c challenge
	if err := json.Unmarshal(value, &c); err != nil {
		return err
	}

	r.challenges[token] = c
	r.serveChallenges()
	return nil
}

func (r *replica) serveChallenges() {
	_ = r.controller.SetExtendSpec(withChallenges(r.extendSpec, r.challenges))
}

// sync also tries the ports again that could not be bound.
func (r *replica) sync() {
	reloads := r.controller.Stats().Reloads
	if err := retry.CatchPanic(func() error { return r.controller.Sync(0) }); err != nil {
		r.log.Error("routes not changed", "error", err)
		return
	}

	if r.controller.Stats().Reloads != reloads {
		isUnbound := func(w clusterparts.FieldError) bool { return w.Object == "kube.Options" }
		r.isServing = !slices.ContainsFunc(r.controller.Warnings(), isUnbound)
	}
}
