package api

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

const maxPorts = 8 // of one sandbox

// Ports says under which host names the cluster's gateways serve the ports of sandboxes.
type Ports struct {
	// Domain is the end of each host name. Required.
	Domain string `json:"domain"`
	// Secret names a Secret in the namespace "sandboxes" with a certificate for *.Domain. Default: plain HTTP.
	Secret string `json:"domainSecret"`
}

// Validate checks that the fields give valid routes.
func (p Ports) Validate() error {
	host := p.host(randomName(), 65535)
	route := workload.Route{Namespace: namespace, Name: "any", Service: "any", Hosts: []string{host}, Secret: p.Secret}
	if err := route.Validate(); err != nil {
		return fmt.Errorf("domain or domainSecret: %w", err)
	}

	return nil
}

// host cannot be guessed, since the gateways ask for no key.
func (p Ports) host(id string, port uint16) string {
	return fmt.Sprintf("%d-%s.%s", port, id, p.Domain)
}

func (r *request) port() (uint16, error) {
	port, err := strconv.ParseUint(r.in.PathValue("port"), 10, 16)
	if err != nil || port == 0 {
		return 0, invalid("port", "must be from 1 to 65535")
	}
	return uint16(port), nil
}

func (p Ports) expose(ctx context.Context, r *request, box sandbox) error {
	port, err := r.port()
	if err != nil {
		return err
	}

	if box.pod.Paused() { // Expose would wait until the pod is ready
		return session.ErrPaused
	}

	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()

	_, err = r.sandboxes.Update(ctx, box.Name, func(row *record) error { return row.countPort(port) })
	if err != nil {
		return err
	}

	opts := state.ExposeOptions{Host: p.host(box.ID, port), Port: fmt.Sprint(port), Secret: p.Secret}
	if _, err := r.node.Expose(ctx, box.PodKey, opts); err != nil {
		return err
	}

	return r.reply(map[string]string{"host": opts.Host})
}

// countPort is never undone: otherwise a client could pass the limit by closing ports while they are being opened.
func (r *record) countPort(port uint16) error {
	if slices.Contains(r.Ports, port) {
		return nil
	}
	if len(r.Ports) >= maxPorts {
		return fmt.Errorf("a sandbox may use %d different ports: %w", maxPorts, errQuota)
	}

	r.Ports = append(r.Ports, port)
	return nil
}

func (p Ports) unexpose(ctx context.Context, r *request, box sandbox) error {
	port, err := r.port()
	if err != nil {
		return err
	}

	_, err = r.node.Unexpose(ctx, box.PodKey, p.host(box.ID, port))
	return err
}
