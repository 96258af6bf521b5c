// Package schema names the keys that a cluster has beside those of package workload, and the version of their format.
package schema

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Version is that of the format of everything under workload.Prefix.
const Version = 1

const prefix = "/cluster/" // workload.Prefix

// The keys and prefixes.
const (
	Settings  = prefix + "settings"
	Leader    = prefix + "leader"    // the name of the election
	Departure = prefix + "departure" // the name of the lock of a server that leaves or is demoted
	Nodes     = prefix + "nodes/"
	Leases    = prefix + "leases/"    // by node, on its lease: a worker's server, or nothing
	Addresses = prefix + "addresses/" // by address, prefix or port: its owner
	Claims    = prefix + "claims/"    // package workload's
	Statuses  = prefix + "status/"    // package workload's, by the store key of a set's row
	Reports   = prefix + "reports/"   // package workload's, by the store key of a budget or an autoscaler
	Objects   = prefix + "objects/"   // by the store key of a row
	Abandoned = prefix + "abandoned/" // see AbandonedKey
	Transfers = prefix + "transfers/" // package mover's, by ID

	Gateways = prefix + "ingress/gateways/" // package ingress's, by the node whose gateway serves

	APIServer = prefix + "kube/"     // its own rows
	PodEvents = prefix + "podevents" // the last batch of package podevents

	HasImageNodes = prefix + "hasimagenodes" // empty; it exists once a node that runs images has joined

	// These are of packages workload and state.
	Pods            = prefix + "pods/"
	Placements      = prefix + "placements/"
	Revisions       = prefix + "revisions/"
	Readings        = prefix + "readings/"
	Takes           = prefix + "takes/"
	Volumes         = prefix + "volumes/"
	CSIDrivers      = prefix + "csidrivers/"
	Services        = prefix + "services/"
	Slices          = prefix + "slices/"
	Namespaces      = prefix + "namespaces/"
	Policies        = prefix + "policies/"
	ClusterPolicies = prefix + "clusterpolicies/"

	// A watch of one of the two shorter prefixes has all below it, and the Keyring sorts before the Secrets.
	Configuration     = prefix + "config/"
	ConfigMaps        = Configuration + "maps/"
	SecretsAndKeyring = Configuration + "secret"
	Keyring           = SecretsAndKeyring + "keys"
	Secrets           = SecretsAndKeyring + "s/"

	Private = prefix + "private/" // encrypted like Secrets, and only for servers

	Trust     = prefix + "trust/"
	Authority = Trust + "authority"
	Grants    = Trust + "grants/"  // by the ID of a key
	Servers   = Trust + "servers/" // by name: a Server

	// These are many, so they are not among the Grants, of which each server keeps a copy.
	WorkerKeys   = prefix + "workerkeys/"   // by the worker's name
	WorkerTokens = prefix + "workertokens/" // by ID
	HasWorkers   = prefix + "hasworkers"    // empty; it exists once a worker has joined
)

// SystemNamespace is where network policies find the node's resolver, as they find the DNS pods of Kubernetes.
const SystemNamespace = "kube-system"

// LabelNoImages is on the copy that the scheduler and the controllers have of a node that gets no pods with an image.
const LabelNoImages = "clusterparts.github.io/no-images"

// AbandonedKey returns the store key of the note that a claim was deleted while its node had no row. That node deletes
// it if it comes back. The value is the ID of the store's cluster: a note out of a backup may be older than the
// directory.
func AbandonedKey(node, claimKey string) string { return Abandoned + node + "/" + claimKey }

// RivalDirectoriesError becomes the message of a pod whose claim has a directory on several nodes.
func RivalDirectoriesError(claimKey, node, others string) error {
	return errors.New("the claim " + claimKey + " has a directory on each of " + node + "," + others +
		": on all but one of them move it out of the subdirectory \"claims\", and open the node again")
}

// MissingClaimError is the key of a claim that a pod needs. Its text becomes the pod's message.
type MissingClaimError string

func (e MissingClaimError) Error() string {
	return "it waits for the claim " + string(e) + ", which does not exist"
}

func (MissingClaimError) Unwrap() error { return raftstore.ErrNotFound }

// ObjectKey returns the store key for the object, as its author wrote it, that the row with a store key was derived
// from. The garbage collector deletes it when that row does not exist.
func ObjectKey(rowKey string) string { return Objects + rowKey }

// ErrNoStore is cluster.ErrNoStore.
var ErrNoStore = errors.New("cluster: the node has no store")

// ErrNotRunning is state.ErrNotRunning.
var ErrNotRunning = errors.New("cluster: it is not running")

// Agreed is the value of the key Settings: what all nodes must agree on.
type Agreed struct {
	Version  int    `json:"version"`
	Mode     string `json:"mode"`
	NodeBits int    `json:"nodeBits,omitempty"`
	// Services are the ranges of the node that last joined, for clients. They may grow, so Check ignores them.
	Services []netip.Prefix `json:"services,omitempty"`
	// Pods are that node's too. They are missing if it runs a version before v0.4.0.
	Pods []netip.Prefix `json:"pods,omitempty"`
	// Runtime is that node's too.
	Runtime Runtime `json:"runtime,omitzero"`
}

// Runtime is workload.Runtime.
type Runtime struct {
	Containers bool `json:"containers,omitempty"`
	Namespaces bool `json:"namespaces,omitempty"`
	Tokens     bool `json:"tokens,omitempty"`
}

// TokenAddon is the name of the addon that Runtime.Tokens stands for.
const TokenAddon = "podtoken"

// DecodeAgreed reads the stored settings. The error wraps raftstore.ErrVersion.
func DecodeAgreed(data []byte) (stored Agreed, err error) {
	if err := json.Unmarshal(data, &stored); err != nil || stored.Version != Version {
		return Agreed{}, fmt.Errorf("cluster: %s has format version %d, and this program reads %d: %w",
			Settings, stored.Version, Version, raftstore.ErrVersion)
	}
	return stored, nil
}

// Check compares a node's own settings with the stored ones.
func (own Agreed) Check(data []byte) error {
	stored, err := DecodeAgreed(data)
	if err == nil && (stored.Mode != own.Mode || stored.NodeBits != own.NodeBits) {
		err = &clusterparts.FieldError{Object: "cluster.Config", Path: "PodNetwork", Reason: fmt.Sprintf(
			"has the mode %s and %d node bits; the cluster has %s and %d",
			own.Mode, own.NodeBits, stored.Mode, stored.NodeBits)}
	}
	return err
}

// PutTx stores a joining node's settings, unless Check refuses them.
func (own Agreed) PutTx(tx *raftstore.Tx) error {
	data, _ := json.Marshal(own) // plain fields
	if kv, err := tx.Get(Settings); err == nil {
		if err := own.Check(kv.Value); err != nil || bytes.Equal(kv.Value, data) {
			return err
		}
	}
	tx.Put(Settings, data)
	return nil
}

// DescribeRow names the object at a key of the store for people: "Deployment shop/web".
func DescribeRow(key string) string {
	if rest, isManifest := strings.CutPrefix(key, prefix+"manifests/"); isManifest {
		return strings.Replace(rest, "/", " ", 1)
	}
	if rest, isSet := strings.CutPrefix(key, prefix+"sets/"); isSet {
		return "the set " + rest
	}
	return key
}
