package podtoken

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// DriverTokens is for csi.Config.Tokens. It returns the tokens that a workload.CSIDriver asks of a pod on the node n,
// as the JSON that the driver expects. The server of a worker must have [Addon]. DriverTokens fails if the pod is not
// on the node, has no volume of the driver, or lacks its ServiceAccount.
func DriverTokens(ctx context.Context, n *cluster.Node, pod workload.Pod, driver string) (string, error) {
	q := request{Pod: pod.Key(), Placement: pod.Status.Placement, Driver: driver}

	var g grant
	var err error
	switch {
	case n.IsWorker():
		g, err = askServer(ctx, n.DialAddon, q)
	case n.Store == nil:
		err = cluster.ErrNoStore
	default:
		g, err = newGranter(n).answerNode(ctx, n.Name(), q)
	}

	return g.DriverTokens, err
}

// makeDriverTokens takes the audiences from the driver's row, so that a node gets no token of its own choice.
func (s granter) makeDriverTokens(ctx context.Context, p *workload.Pod, name string) (string, error) {
	if !s.usesDriver(ctx, p, name) {
		return "", errors.New("the server knows no volume of that driver in the pod")
	}

	var driver workload.CSIDriver
	if _, err := s.readRow(ctx, schema.CSIDrivers+name, &driver); err != nil {
		return "", fmt.Errorf("reading the CSIDriver %s: %w", name, err)
	}

	needy := *p
	needy.API.MountToken = new(true) // so the account must exist
	holder, _, err := s.findHolder(ctx, &needy)
	if err != nil {
		return "", err
	}

	type issued struct {
		Token   string    `json:"token"`
		Expires time.Time `json:"expirationTimestamp"`
	}

	tokens := map[string]issued{}
	for _, t := range driver.Tokens {
		expires := time.Now().Add(cmp.Or(t.Lifetime, time.Hour)).UTC().Truncate(time.Second)
		token, err := s.AccountToken(ctx, holder, listAudiences(workload.APIFile{Audience: t.Audience}), expires)
		if err != nil {
			return "", fmt.Errorf("making the token for the audience %q: %w", t.Audience, err)
		}
		tokens[t.Audience] = issued{token, expires}
	}

	text, err := json.Marshal(tokens)
	return string(text), err
}

func (s granter) usesDriver(ctx context.Context, p *workload.Pod, driver string) bool {
	isInline := func(v workload.Volume) bool { return v.CSI != nil && v.CSI.Driver == driver }
	isClaimed := func(name string) bool {
		var c workload.Claim
		var v workload.PersistentVolume
		_, _ = s.readRow(ctx, schema.Claims+p.Namespace+"/"+name, &c) // a row that is missing names no driver
		_, _ = s.readRow(ctx, schema.Volumes+c.Status.Volume, &v)
		return v.Driver == driver
	}

	return slices.ContainsFunc(p.Volumes, isInline) || slices.ContainsFunc(p.Claims, isClaimed)
}
