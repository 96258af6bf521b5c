package podtoken

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/authn"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/pki"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// A server makes the PodCertificateRequests of its own pods and of its workers' pods. A node gives only the public key.
// All else that a signer relies on comes from the server's rows.

var (
	podRequestResource = schema.GroupResource{Group: "certificates.k8s.io", Resource: "podcertificaterequests"}
	podRequests        = storage.Whole(podRequestResource)
)

const (
	// signerPatience is how long one call waits for the signer.
	signerPatience = 2 * time.Second
	// newKeyInterval bounds the writes that a worker can cause with new keys for one certificate.
	newKeyInterval = 2 * time.Second
)

var errTooSoon = errors.New("it has only just asked for a certificate for another key")

// requestCertificate makes the request if it does not exist, and returns what has become of it.
func (s granter) requestCertificate(ctx context.Context, p *workload.Pod, q certificateRequest) (*signerAnswer, error) {
	if q.Index < 0 || q.Index >= len(p.API.Certificates) {
		return nil, errors.New("the pod asks for no such certificate")
	}

	family, name := nameRequest(p, q)
	key := podRequests.Prefixes[0] + name.String()
	answer, err := s.readAnswer(ctx, key)
	if errors.Is(err, raftstore.ErrNotFound) {
		answer, err = &signerAnswer{Name: name.Name}, s.createRequest(ctx, p, q, family, name)
	}

	if err != nil || !q.Waits {
		return answer, err
	}

	waiting, cancel := context.WithTimeout(ctx, signerPatience)
	defer cancel()

	pause := retry.Backoff{First: 10 * time.Millisecond, Max: 100 * time.Millisecond}
	for answer.Outcome == "" && retry.Sleep(waiting, pause.Next()) {
		if now, err := s.readAnswer(ctx, key); err == nil { // otherwise the next call finds out
			answer = now
		}
	}

	return answer, nil
}

// nameRequest names a request for its key, so that asking again finds the request. family begins the names of all
// requests for that certificate of the pod.
func nameRequest(p *workload.Pod, q certificateRequest) (family, name kube.Name) {
	ofPod, ofKey := sha256.Sum256(fmt.Append(nil, p.UID(), q.Index)), sha256.Sum256(q.Stub)
	prefix := fmt.Sprintf("%s-%x-", strings.TrimRight(p.Name[:min(len(p.Name), 200)], ".-"), ofPod[:6])

	family = kube.Name{Namespace: p.Namespace, Name: prefix}
	return family, kube.Name{Namespace: p.Namespace, Name: fmt.Sprintf("%s%x", prefix, ofKey[:6])}
}

func (s granter) readAnswer(ctx context.Context, key string) (*signerAnswer, error) {
	var row struct {
		Object struct {
			Status struct {
				Conditions       []struct{ Type, Reason, Message string }
				CertificateChain string
				BeginRefreshAt   time.Time
			}
		}
	}
	if _, err := s.readRow(ctx, key, &row); err != nil {
		return nil, err
	}

	status := row.Object.Status
	answer := &signerAnswer{Name: path.Base(key), Chain: status.CertificateChain, RefreshAt: status.BeginRefreshAt}
	for _, c := range status.Conditions { // there is at most one
		answer.Outcome, answer.Why = c.Type, c.Reason+": "+c.Message
	}

	return answer, nil
}

// createRequest replaces the requests for the certificate's earlier keys.
func (s granter) createRequest(
	ctx context.Context, p *workload.Pod, q certificateRequest, family, name kube.Name,
) error {
	wanted := p.API.Certificates[q.Index]
	if _, keyType, err := pki.ParseStubRequest(q.Stub); err != nil {
		return fmt.Errorf("the node's request %w", err)
	} else if keyType != wanted.KeyType {
		return fmt.Errorf("the node's key is of the type %s, and the pod asks for %s", keyType, wanted.KeyType)
	}

	prefix := podRequests.Prefixes[0]
	_, err := s.Store.Update(ctx, func(tx *raftstore.Tx) error {
		for _, earlier := range slices.Collect(tx.Range(raftstore.Range{Prefix: prefix + family.String()})) {
			if earlier.Key == prefix+name.String() { // the replica was behind
				return nil
			}
			if time.Since(readCreation(earlier)).Abs() < newKeyInterval {
				return errTooSoon
			}
			tx.Delete(earlier.Key)
		}

		o, err := describeRequest(tx, p, wanted, q.Stub)
		if err != nil {
			return err
		}

		return putRequest(tx, name, o)
	}, raftstore.If(p.PlacementFence()))

	if err != nil {
		return fmt.Errorf("making its PodCertificateRequest: %w", err)
	}

	return nil
}

// putRequest also tells the garbage collector, which drops the link of a request that is gone.
func putRequest(tx *raftstore.Tx, name kube.Name, o *kube.Object) error {
	link := &kube.Change{Name: storage.NameLink(podRequestResource, name), New: &kube.Object{}}
	link.New.SetOwnerReferences(o.GetOwnerReferences())
	if err := storage.Links.Write(tx, link); err != nil {
		return err
	}

	return podRequests.Write(tx, &kube.Change{Name: name, New: o})
}

func readCreation(request raftstore.KV) time.Time {
	var row struct {
		Metadata struct{ CreationTimestamp time.Time }
	}
	_ = json.Unmarshal(request.Value, &row) // one that cannot be read counts as old
	return row.Metadata.CreationTimestamp
}

// describeRequest returns the object, which goes with its pod.
func describeRequest(tx *raftstore.Tx, p *workload.Pod, c workload.PodCertificate, stub []byte) (*kube.Object, error) {
	accountName := cmp.Or(p.ServiceAccount, "default")
	account, err := tx.Get(authn.Accounts + p.Namespace + "/" + accountName)
	if errors.Is(err, raftstore.ErrNotFound) {
		return nil, &runner.PodError{Err: fmt.Errorf("serviceaccount %q not found", accountName)}
	} else if err != nil {
		return nil, err
	}

	node, err := tx.Get(keys.Nodes + p.Status.Node)
	if err != nil {
		return nil, fmt.Errorf("reading its node: %w", err)
	}

	spec := map[string]any{
		"signerName":           c.Signer,
		"podName":              p.Name,
		"podUID":               p.UID(),
		"serviceAccountName":   accountName,
		"serviceAccountUID":    authn.RefOf(account).UID,
		"nodeName":             p.Status.Node,
		"nodeUID":              authn.RefOf(node).UID,
		"maxExpirationSeconds": int64(cmp.Or(c.MaxLifetime, 24*time.Hour) / time.Second),
		"stubPKCS10Request":    stub,
	}
	if len(c.Annotations) > 0 {
		spec["unverifiedUserAnnotations"] = c.Annotations
	}

	data, _ := json.Marshal(map[string]any{ // plain values
		"apiVersion": "certificates.k8s.io/v1",
		"kind":       "PodCertificateRequest",
		"metadata": map[string]any{
			"creationTimestamp": time.Now().UTC().Format(time.RFC3339),
			"ownerReferences":   []any{map[string]any{"apiVersion": "v1", "kind": "Pod", "name": p.Name, "uid": p.UID()}},
		},
		"spec":   spec,
		"status": map[string]any{},
	})

	return kube.Decode(data)
}
