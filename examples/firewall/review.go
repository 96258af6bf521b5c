package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/examples/internal/manifests"
	"github.com/clusterparts/clusterparts/netpolicy"
)

// runMatrix prints the connectivity matrix.
func runMatrix(_ context.Context, c *invocation) (int, error) {
	if c.json && c.svg {
		return exitUsage, errors.New("takes either -svg or -o json")
	}

	w, err := c.loadWorld(c.paths...)
	if err != nil {
		return exitFailed, err
	}

	m := w.policies.Matrix()
	switch {
	case c.json:
		return exitOK, json.NewEncoder(c.stdout).Encode(m)
	case c.svg:
		fmt.Fprint(c.stdout, m.SVG())
	default:
		fmt.Fprint(c.stdout, m)
	}

	return exitOK, nil
}

// runDiff prints the flows that only one of two sets of manifests allows.
func runDiff(_ context.Context, c *invocation) (int, error) {
	if len(c.paths) != 2 {
		return exitUsage, errors.New("needs two files or folders: the old and the new manifests")
	}

	var stdin []byte // both may read it
	if slices.Contains(append(c.with, c.paths...), "-") {
		var err error
		stdin, err = io.ReadAll(c.stdin)
		if err != nil {
			return exitFailed, fmt.Errorf("reading standard input: %w", err)
		}
	}

	var both [2]*netpolicy.Policies
	for i, p := range c.paths {
		c.stdin = bytes.NewReader(stdin)
		w, err := c.loadWorld(append(slices.Clone(c.with), p)...)
		if err != nil {
			return exitFailed, err
		}
		both[i] = w.policies
	}

	opened, closed := netpolicy.Diff(both[0], both[1])
	if c.json {
		if err := json.NewEncoder(c.stdout).Encode(map[string][]netpolicy.Flows{
			// None is [], not null.
			"opened": append([]netpolicy.Flows{}, opened...), "closed": append([]netpolicy.Flows{}, closed...),
		}); err != nil {
			return exitFailed, err
		}
	} else {
		for _, f := range opened {
			fmt.Fprintf(c.stdout, "+ %v\n", f)
		}
		for _, f := range closed {
			fmt.Fprintf(c.stdout, "- %v\n", f)
		}
	}

	if len(opened)+len(closed) > 0 {
		return exitFound, nil
	}

	return exitOK, nil
}

// runLint prints likely mistakes in the policies.
func runLint(_ context.Context, c *invocation) (int, error) {
	w, err := c.loadWorld(c.paths...)
	if err != nil {
		return exitFailed, err
	}

	code := exitOK
	for _, f := range w.policies.LintWithServices(c.decodeServices(w)) {
		code = exitFound
		err := c.printResult(fields{"problem": f.Problem, "by": ruleNames(f.By), "detail": f.Detail}, f.String())
		if err != nil {
			return exitFailed, err
		}
	}

	return code, nil
}

// decodeServices only warns of an invalid service, as it decides no flow.
func (c *invocation) decodeServices(w *world) (services []clusterparts.Service) {
	for _, m := range w.services {
		if err := appendDecoded(m, &services); err != nil {
			c.warnOnce("left out: %v", err)
		}
	}
	return services
}

// validationResult is the JSON output of validate for one manifest.
type validationResult struct {
	OK      bool     `json:"ok"`
	Source  string   `json:"source,omitempty"`
	Errors  []fault  `json:"errors,omitempty"`
	Skipped []string `json:"skipped,omitempty"`
}

type fault struct {
	Object string `json:"object"`
	Path   string `json:"path"`
	Reason string `json:"reason"`
}

// runValidate prints the faults of each manifest. Kinds that do not matter to policies count as valid.
func runValidate(_ context.Context, c *invocation) (int, error) {
	code := exitOK
	seen := map[string]bool{}
	for m, err := range manifests.All(c.stdin, c.paths...) {
		o := c.newObjects()
		if err == nil {
			err = o.addManifest(m)
		}

		r := validationResult{
			Source:  m.Source,
			Errors:  append(flattenFaults(err), o.unreadFields()...),
			Skipped: o.skipped,
		}

		r.OK = len(r.Errors) == 0
		if k := o.objectName(); k != "" && seen[k] {
			r.OK, r.Errors = false, []fault{{k, "", "duplicate name"}}
		} else {
			seen[k] = true
		}

		if !r.OK {
			code = exitFailed
		}

		if err := json.NewEncoder(c.stdout).Encode(r); err != nil {
			return exitFailed, err
		}
	}

	return code, nil
}

// objectName returns the kind and key of the single object in o, or "" if there is none.
func (o *objects) objectName() string {
	switch {
	case len(o.Pods) > 0:
		return "Pod " + o.Pods[0].Key()
	case len(o.Namespaces) > 0:
		return "Namespace " + o.Namespaces[0].Key()
	case len(o.Nodes) > 0:
		return "Node " + o.Nodes[0].Key()
	case len(o.Policies) > 0:
		return "NetworkPolicy " + o.Policies[0].Key()
	case len(o.ClusterPolicies) > 0:
		return "ClusterNetworkPolicy " + o.ClusterPolicies[0].Key()
	}

	return ""
}

// flattenFaults lists the faults in a tree of errors.
func flattenFaults(err error) (list []fault) {
	switch x := any(err).(type) {
	case nil:
	case *clusterparts.FieldError:
		list = []fault{{x.Object, x.Path, x.Reason}}
	case interface{ Unwrap() []error }:
		for _, e := range x.Unwrap() {
			list = append(list, flattenFaults(e)...)
		}
	default:
		if _, ok := errors.AsType[*clusterparts.FieldError](err); ok {
			// Strip the wrapper that adds the source position.
			return flattenFaults(errors.Unwrap(err))
		}
		list = []fault{{Reason: err.Error()}}
	}

	return list
}
