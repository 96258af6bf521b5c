package api

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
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
	host := p.host(newName(), 65535)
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

var hostLabel = regexp.MustCompile(`^([0-9]+)-([a-z0-9]+)$`)

// parseHost reads the header Host. Other names in the domain, such as api.DOMAIN, are no sandbox's.
func (p Ports) parseHost(host string) (id, port string, isOfSandbox bool) {
	host, _, _ = strings.Cut(strings.ToLower(host), ":")
	label, domain, _ := strings.Cut(strings.TrimSuffix(host, "."), ".")

	parts := hostLabel.FindStringSubmatch(label)
	if parts == nil || domain != p.Domain {
		return "", "", false
	}

	return parts[2], parts[1], true
}

var errPort = invalid("port", "must be from 1 to 65535")

// parsePort returns 0 for anything but a port.
func parsePort(text string) uint16 {
	port, err := strconv.ParseUint(text, 10, 16)
	if err != nil {
		return 0
	}
	return uint16(port)
}

func (p Ports) expose(ctx context.Context, r *request, box sandbox) error {
	port := parsePort(r.in.PathValue("port"))
	if port == 0 {
		return errPort
	}

	answer := struct {
		Host    string `json:"host"`
		Warning string `json:"warning,omitempty"`
	}{Host: p.host(box.ID, port)}
	if box.Spec.Visits.AllPorts { // a route of its own would lead past the sandbox's token
		return r.reply(answer)
	}

	if err := box.ping(ctx); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()

	_, err := box.update(ctx, func(_ *raftstore.Tx, now *sandbox) error { return now.countPort(port) })
	if err != nil {
		return err
	}

	opts := state.ExposeOptions{Host: answer.Host, Port: fmt.Sprint(port), Secret: p.Secret, Localhost: true}
	if box.Token != "" { // stored: v0.4.0, whose sandboxes the service does not find by their IDs
		opts.Annotations = explainingAnnotations()
	}

	defer box.unexposeIfRevoked(ctx, answer.Host)

	_, err = r.node.Expose(ctx, box.PodKey, opts)
	if errors.Is(err, errors.ErrUnsupported) {
		answer.Warning = "the localhost of this sandbox cannot be exposed, so its server must listen on all addresses"
		opts.Localhost = false
		_, err = r.node.Expose(ctx, box.PodKey, opts)
	}
	if err != nil {
		return err
	}

	return r.reply(answer)
}

// unexposeIfRevoked is needed since Expose does not check the key, and may write its route after a revocation has
// closed the ports. After a failure it goes on beside the request.
func (b sandbox) unexposeIfRevoked(ctx context.Context, host string) {
	try := func(ctx context.Context) error {
		_, err := b.owner.update(ctx, func(*raftstore.Tx) error { return nil })
		if errors.Is(err, errKey) {
			_, err = b.owner.node.Unexpose(ctx, b.PodKey, host)
		}
		return err
	}

	ctx, cancel := outlastClient(ctx)
	defer cancel()

	if try(ctx) != nil {
		go b.owner.insist("closing a port if key "+b.owner.key.Name+" is revoked", try)
	}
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
	port := parsePort(r.in.PathValue("port"))
	if port == 0 {
		return errPort
	}
	if box.Spec.Visits.AllPorts {
		return invalid("port", "cannot be closed, since the sandbox serves all its ports")
	}

	_, err := r.node.Unexpose(ctx, box.PodKey, p.host(box.ID, port))
	return err
}
