package state

import (
	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
)

// admitClusterPolicy also refuses a restriction of DNS that some pod could get around.
func (f tableFactory) admitClusterPolicy(tx *raftstore.Tx, key string, old, p *netpolicy.ClusterPolicy) error {
	if err := f.defaultSubject(tx, key, p); err != nil {
		return err
	}

	admit := admitPolicy(f, "ClusterPolicy", func(p *netpolicy.ClusterPolicy) (*string, *string) {
		return nil, &p.Name
	})
	if err := admit(tx, key, old, p); err != nil {
		return err
	}
	if p == nil {
		return nil
	}

	if err := refuseIfChanged(old, p, checkGuardKeys("ClusterPolicy "+key, p.Annotations)); err != nil {
		return err
	}
	if !p.RestrictDNS && p.Annotations[netpolicy.AnnotationRestrictDNS] != "true" {
		return nil
	}

	obstacle, err := f.findOpenDNS(tx)
	if err != nil || obstacle == "" {
		return err
	}

	return &clusterparts.FieldError{
		Object: "ClusterPolicy " + key,
		Path:   annotationPath(netpolicy.AnnotationRestrictDNS),
		Reason: "cannot be enforced: " + obstacle,
	}
}

// findOpenDNS says why a pod could send any name to a resolver, or returns "".
func (f tableFactory) findOpenDNS(tx *raftstore.Tx) (string, error) {
	network, err := f.findNetwork(tx)
	if err != nil {
		return "", err
	}
	if network.Mode != Namespaces {
		return "without the network mode Namespaces, pods can ask the machine's own resolver", nil
	}

	return "", nil
}
