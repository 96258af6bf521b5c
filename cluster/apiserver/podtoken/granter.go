package podtoken

import (
	"cmp"
	"context"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"net/netip"
	"path"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/types"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/authn"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/pki"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podfiles"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// granter is a server's side. It reads only the replica, so it needs no majority but to ask for a certificate.
type granter struct{ *authn.Issuer }

const (
	bundlesPrefix = storage.WholePrefix + "clustertrustbundles.certificates.k8s.io/"
	// maxGrantBytes bounds what a pod with many files costs a server.
	maxGrantBytes = 4 << 20
)

func (s granter) answerNode(ctx context.Context, node string, q request) (g grant, err error) {
	g.Time = time.Now().UTC()
	g.Epoch, err = s.readEpoch(ctx)
	if err != nil || q.Pod == "" {
		return g, err
	}

	var p workload.Pod
	_, err = s.readRow(ctx, schema.Pods+q.Pod, &p)
	if err != nil || p.Status.Node != node || p.Status.Placement != q.Placement || p.Finished() {
		return g, errors.New("the server knows no such pod on this node")
	}

	if q.Driver != "" {
		g.DriverTokens, err = s.makeDriverTokens(ctx, &p, q.Driver)
		return g, err
	}

	if q.Certificate != nil {
		g.Certificate, err = s.requestCertificate(ctx, &p, *q.Certificate)
		return g, err
	}

	a, err := s.Current(ctx)
	if err != nil {
		return g, fmt.Errorf("reading the API's CA: %w", err)
	}

	var service clusterparts.Service
	if _, err := s.readRow(ctx, schema.Services+"default/kubernetes", &service); err != nil {
		return g, fmt.Errorf("the service default/kubernetes: %w", err)
	} else if len(service.VIPs) > 0 && len(service.Ports) > 0 {
		g.Service = netip.AddrPortFrom(service.VIPs[0], service.Ports[0].Port)
	}

	holder, isMounted, err := s.findHolder(ctx, &p)
	if err != nil {
		return g, err
	}

	files := p.API.Files
	if isMounted {
		g.Mount = findMounted(&p)
		if g.Mount == "" {
			g.Mount = Volume
			files = append(files, workload.APIFile{Volume: Volume, Path: "token"})
			g.Files = []podfiles.Supplied{
				{Volume: Volume, Path: "ca.crt", Data: a.PEM},
				{Volume: Volume, Path: "namespace", Data: []byte(p.Namespace)},
			}
		}
	}

	err = s.addFiles(ctx, &g, holder, files)
	return g, err
}

func (s granter) readRow(ctx context.Context, key string, into any) (raftstore.KV, error) {
	row, err := s.Store.Get(ctx, key, raftstore.Local())
	if err == nil {
		err = json.Unmarshal(row.Value, into)
	}
	return row, err
}

// readEpoch is the same on all servers.
func (s granter) readEpoch(ctx context.Context) (string, error) {
	newest := raftstore.Revision(0)
	rows := 0
	for _, prefix := range []string{
		pki.StoreKey,
		authn.PublishedRow,
		authn.RevokedPrefix + authn.AccountPrefix,
		bundlesPrefix,
		schema.Services + "default/kubernetes",
	} {
		for kv, err := range s.Store.Range(ctx, raftstore.Range{Prefix: prefix, KeysOnly: true}, raftstore.Local()) {
			if err != nil {
				return "", err
			}
			newest = max(newest, kv.Mod)
			rows++
		}
	}

	return fmt.Sprint(newest, rows), nil
}

// findMounted returns the volume that admission, or the pod's author, has added for the usual path.
func findMounted(p *workload.Pod) string {
	for _, v := range p.Volumes {
		if v.Name == Volume || strings.HasPrefix(v.Name, Volume+"-") {
			return v.Name
		}
	}
	return ""
}

func isToken(f workload.APIFile) bool { return f.Bundle == "" && f.Signer == "" }

func (s granter) findHolder(ctx context.Context, p *workload.Pod) (_ authn.Holder, isMounted bool, _ error) {
	var account struct {
		Mount *bool `json:"automountServiceAccountToken"`
	}
	key := p.Namespace + "/" + cmp.Or(p.ServiceAccount, "default")
	row, err := s.readRow(ctx, authn.Accounts+key, &account)

	isMounted = *cmp.Or(p.API.MountToken, account.Mount, new(true)) &&
		(p.API.MountToken != nil || !s.hasDeclinedEarlier(ctx, p))
	if err != nil && (isMounted || slices.ContainsFunc(p.API.Files, isToken)) {
		if errors.Is(err, raftstore.ErrNotFound) {
			err = &runner.PodError{Err: fmt.Errorf("serviceaccount %q not found", path.Base(key))}
		}
		return authn.Holder{}, false, fmt.Errorf("error looking up service account %s: %w", key, err)
	}

	node, err := s.Store.Get(ctx, schema.Nodes+p.Status.Node, raftstore.Local())
	return authn.Holder{
		Namespace: p.Namespace,
		Account:   authn.RefOf(row),
		Pod:       authn.Ref{Name: p.Name, UID: types.UID(p.UID())},
		Node:      authn.RefOf(node),
	}, isMounted, err
}

// hasDeclinedEarlier is for a pod that a version without Pod.API has read.
func (s granter) hasDeclinedEarlier(ctx context.Context, p *workload.Pod) bool {
	key := schema.ObjectKey(schema.Pods + p.Key())
	if p.Origin.Kind != "" {
		key = schema.Revisions + p.Owner + "|" + p.Origin.Template
	}
	manifest, _ := s.Store.Get(ctx, key, raftstore.Local()) // one from Go has none
	return schema.DeclinesToken(manifest.Value)
}

func (s granter) addFiles(ctx context.Context, g *grant, holder authn.Holder, files []workload.APIFile) (err error) {
	size := 0
	for _, f := range files {
		text, into := "", &g.Files
		if lifetime := cmp.Or(f.Lifetime, time.Hour); isToken(f) {
			into = &g.Tokens
			g.RenewIn = min(lifetime/2, cmp.Or(g.RenewIn, 24*time.Hour))
			text, err = s.AccountToken(ctx, holder, listAudiences(f), time.Now().Add(lifetime))
		} else {
			text, err = s.joinBundles(ctx, f)
		}

		if err != nil {
			return fmt.Errorf("making the file %s of volume %s: %w", f.Path, f.Volume, err)
		}

		size += len(text)
		if size > maxGrantBytes {
			return errors.New("its tokens and trust bundles have more than 4 MiB")
		}

		file := podfiles.Supplied{Volume: f.Volume, Path: f.Path, Mode: f.Mode, Data: []byte(text), Private: true}
		*into = append(*into, file)
	}

	return nil
}

// listAudiences returns none for a token that is for the API.
func listAudiences(f workload.APIFile) []string {
	if f.Audience == "" {
		return nil
	}
	return []string{f.Audience}
}

// joinBundles returns each certificate once.
func (s granter) joinBundles(ctx context.Context, f workload.APIFile) (string, error) {
	var blocks []string
	for kv, err := range s.Store.Range(ctx, raftstore.Range{Prefix: bundlesPrefix + f.Bundle}, raftstore.Local()) {
		if err != nil {
			return "", fmt.Errorf("listing the ClusterTrustBundles: %w", err)
		}

		var row struct {
			Metadata struct{ Labels clusterparts.Labels }
			Object   struct {
				Spec struct{ SignerName, TrustBundle string }
			}
		}
		if err := json.Unmarshal(kv.Value, &row); err != nil {
			return "", fmt.Errorf("decoding the row %s: %w", kv.Key, err)
		}

		isOfSigner := row.Object.Spec.SignerName == f.Signer && f.Selector.Matches(row.Metadata.Labels)
		if kv.Key != bundlesPrefix+f.Bundle && !isOfSigner {
			continue
		}

		bundle := []byte(row.Object.Spec.TrustBundle)
		for block, rest := pem.Decode(bundle); block != nil; block, rest = pem.Decode(rest) {
			blocks = append(blocks, string(pem.EncodeToMemory(block)))
		}
	}

	slices.Sort(blocks)
	if blocks == nil && !f.Optional {
		return "", &runner.PodError{
			Err: fmt.Errorf("there is no ClusterTrustBundle for %s", cmp.Or(f.Bundle, f.Signer)),
		}
	}

	return strings.Join(slices.Compact(blocks), ""), nil
}
