// Package podtoken lets pods use Kubernetes' API, as operators do. Give [Addon] to every node, including the workers,
// and open an apiserver.Server on at least one server.
//
// Each container gets the variables KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT, and the directory
// /var/run/secrets/kubernetes.io/serviceaccount with the files token, ca.crt and namespace. A pod that is a process or
// a function has no mounts, and finds the directory as the volume [Volume]. The addon also writes the files of
// workload.APIAccess: tokens, trust bundles, and keys with their certificates. See
// https://github.com/clusterparts/clusterparts/blob/main/cluster/apiserver/docs/auth.md.
package podtoken

import (
	"context"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/authn"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/pki"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/runner"
)

// Volume is the name of the volume with the token, for runner.Running.VolumeDir. A process finds the volume through the
// variable VOLUME_KUBE_API_ACCESS.
const Volume = "kube-api-access"

// Addon returns the addon, for cluster.Config.Addons. With this addon, a pod's first start on a node waits for an API
// server. Unless the pod wants no token, the start also waits until the pod's ServiceAccount exists.
func Addon() cluster.Addon {
	return cluster.Addon{Name: schema.TokenAddon, Open: func(n *cluster.Node) (cluster.Attachment, error) {
		k := &keeper{
			files:        n.Internals().Files,
			logger:       n.Config().Logger,
			pods:         map[string]*heldGrant{},
			certificates: map[string]*heldCertificates{},
		}

		attached := cluster.Attachment{
			Run: k.keepFresh,
			Steps: []runner.Step{
				{Name: "a certificate from its signer", Prepare: k.awaitCertificates},
				{Name: "access to the API", Prepare: k.preparePod, Undo: k.forgetPod},
			},
		}

		switch {
		case n.IsWorker():
			k.ask = func(ctx context.Context, q request) (grant, error) { return askServer(ctx, n.DialAddon, q) }
		case n.Store == nil:
			return cluster.Attachment{}, cluster.ErrNoStore
		default:
			g := newGranter(n)
			attached.ServeWorker = g.serveWorker
			k.ask = func(ctx context.Context, q request) (grant, error) { return g.answerNode(ctx, n.Name(), q) }
		}

		return attached, nil
	}}
}

func newGranter(n *cluster.Node) granter {
	return granter{&authn.Issuer{
		Keys: &pki.Keys{Store: n.Store, Vault: n.Secrets},
		URL:  "https://" + authn.ServiceName(n.Zone),
	}}
}
