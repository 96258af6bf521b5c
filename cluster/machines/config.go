package machines

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"net"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	clusterleader "github.com/clusterparts/clusterparts/cluster/internal/control/leader"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/scheduler"
)

// Config configures the addon. Give the same Config to all servers that are not learners.
type Config struct {
	// Provider creates and deletes the machines. Required.
	Provider Provider
	// Groups are the kinds of machine. At least one group is required. Machines of a group that is no longer listed
	// never count as idle.
	Groups []Group
	// Join has the host:port addresses at which machines reach the servers. Default: the addresses that the servers
	// advertise.
	Join []string

	// Interval is how often the addon lists the machines and plans: 10 ms to 1 h. Default 10 s.
	Interval time.Duration
	// Timeout is how long a machine may take to be created, to be listed, to join and to be drained, and how long a
	// machine may be Lost: 1 s to 24 h, and at least twice Interval. Default 15 min.
	Timeout time.Duration
	// IdleAfter is how long a machine is idle before it is drained: at least Interval. Default 10 min.
	IdleAfter time.Duration
	// IdleBelow makes a machine idle while its pods, not counting the pods of DaemonSets, request less than this share
	// of each resource: at most 1. Default 0.5. If IdleBelow is negative, a machine is idle only while it has no such
	// pods.
	IdleBelow float64
}

// Group is a number of machines from one template.
type Group struct {
	// Name is a DNS label of at most 50 characters, with which the names of the group's machines begin. Required.
	Name string
	// Min and Max bound the number of machines. Max is required: 1 to 100,000, and at least Min. Lowering Max removes
	// no machine that is in use.
	Min, Max int
	// Resources is the capacity that a machine offers to pods. While a machine of the group is Up, the capacity of that
	// machine counts instead. Required.
	Resources scheduler.Resources
	// Labels and Taints go into the row of each machine's node, as if an operator had set them. Default: only
	// [LabelGroup].
	Labels clusterparts.Labels
	Taints []scheduler.Taint
	// Price is the price of one machine, in any unit. The addon grows the group that fits the most requests for its
	// price. Default 1.
	Price float64
}

// Provider creates and deletes machines, for example in a cloud. The server that leads calls the Provider, for up to 16
// machines at once. A call must return when its ctx ends, and a panic counts as an error. The next leader repeats a
// call whose outcome was lost, possibly while the first call still runs.
type Provider interface {
	// List returns the names of the machines that exist, or an error if the list would be incomplete. The list may
	// include machines that the addon did not create, and may lag behind a change by up to Config.Timeout. A call may
	// take a minute.
	List(ctx context.Context) ([]string, error)
	// Create creates a machine that opens a node with m's settings, and need not wait for the node. If a machine of
	// that name exists, Create does nothing. After an error the addon deletes the machine, and does not use its name
	// again.
	Create(ctx context.Context, m Machine) error
	// Delete destroys a machine. A machine that does not exist is no error. After an error the addon calls Delete
	// again.
	Delete(ctx context.Context, name string) error
}

// Machine describes a machine that a [Provider] is to create. All fields except Group go into the fields of the same
// names in the machine's cluster.Config.
type Machine struct {
	Name    string   `json:"name"`
	Group   string   `json:"group"`
	Cluster string   `json:"cluster"`
	Join    []string `json:"join"`
	// Token is a secret that admits only a worker of this name. The token is revoked when the worker has joined.
	Token     string              `json:"token"`
	Resources scheduler.Resources `json:"resources"` // the group's
}

const (
	// LabelGroup is on the node of each machine, with the name of its group.
	LabelGroup = clusterleader.LabelMachineGroup // clusterparts.github.io/machine-group
	// LabelKeep keeps the addon from draining, deleting and forgetting a node. The label must be among the operator's
	// labels of the node, and may have any value.
	LabelKeep = "clusterparts.github.io/keep-machine"
)

func (c *Config) defaultAndValidate() error {
	c.Interval = cmp.Or(c.Interval, 10*time.Second)
	c.Timeout = cmp.Or(c.Timeout, 15*time.Minute)
	c.IdleAfter = cmp.Or(c.IdleAfter, 10*time.Minute)
	c.IdleBelow = cmp.Or(c.IdleBelow, 0.5)

	errs := validation.FieldErrors{Object: "machines.Config"}
	if c.Provider == nil {
		errs.Add("Provider", "is required")
	}
	if p, ok := c.Provider.(Processes); ok {
		c.Provider = p.withAbsolutePaths(&errs)
	}

	if len(c.Groups) == 0 {
		errs.Add("Groups", "is required")
	}

	for i, g := range c.Groups {
		path := fmt.Sprintf("Groups[%d].", i)
		g.validate(&errs, path)
		if slices.ContainsFunc(c.Groups[:i], func(other Group) bool { return other.Name == g.Name }) {
			errs.Addf(path+"Name", "is %.60q again; must be unique", g.Name)
		}
	}

	for i, addr := range c.Join {
		if _, _, err := net.SplitHostPort(addr); err != nil {
			errs.Addf(fmt.Sprintf("Join[%d]", i), "is %.60q; must be host:port", addr)
		}
	}

	if c.Interval < 10*time.Millisecond || c.Interval > time.Hour {
		errs.Addf("Interval", "is %v; must be 10ms to 1h", c.Interval)
	}
	if c.Timeout < max(time.Second, 2*c.Interval) || c.Timeout > 24*time.Hour {
		errs.Addf("Timeout", "is %v; must be 1s to 24h, and at least twice Interval", c.Timeout)
	}
	if c.IdleAfter < c.Interval {
		errs.Addf("IdleAfter", "is %v; must be at least Interval", c.IdleAfter)
	}

	if !(c.IdleBelow <= 1) {
		errs.Addf("IdleBelow", "is %v; must be at most 1", c.IdleBelow)
	}

	return errs.Err()
}

func (g Group) validate(errs *validation.FieldErrors, path string) {
	if len(g.Name) > 50 || manifest.DNSLabel(g.Name) != "" {
		errs.Addf(path+"Name", "is %.60q; must be a DNS label of at most 50 characters", g.Name)
	}
	if g.Min < 0 {
		errs.Addf(path+"Min", "is %d; must not be negative", g.Min)
	}
	if g.Max < max(1, g.Min) || g.Max > 100_000 {
		errs.Addf(path+"Max", "is %d; must be 1 to 100000, and at least Min", g.Max)
	}

	if len(g.Resources) == 0 {
		errs.Add(path+"Resources", "is required")
	}
	if !(g.Price >= 0) || math.IsInf(g.Price, 0) {
		errs.Addf(path+"Price", "is %v; must be positive and finite", g.Price)
	}

	errs.AddErrors(path, scheduler.Node{
		Name:        "node",
		Labels:      g.Labels,
		Allocatable: g.Resources,
		Taints:      g.Taints,
	}.Validate())
}

func (c *Config) findGroup(name string) (Group, bool) {
	if i := slices.IndexFunc(c.Groups, func(g Group) bool { return g.Name == name }); i >= 0 {
		return c.Groups[i], true
	}
	return Group{}, false
}
