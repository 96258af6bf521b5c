package service

import (
	"cmp"
	"fmt"
	"slices"
	"sync"

	"github.com/clusterparts/clusterparts"
)

// Allocator completes a service before it is stored, as Kubernetes' API server does: it chooses the address families,
// allocates cluster IPs and node ports, and rejects updates of immutable fields. The only state of an Allocator is the
// claims in the pools, whose owners are the services' keys. After a restart, fill the pools from the stored claims, or
// from [ServiceClaims] of the stored services. The methods are safe for concurrent use; the store decides between two
// writes of one service.
//
// LoadBalancerIPs is status, which a service's author cannot write: Create clears it, and Update keeps the stored
// value. To set LoadBalancerIPs, pass the completed service to [LoadBalancers.Assign].
type Allocator struct {
	// ClusterIPs supplies the cluster IPs. The pool's ranges determine the cluster's families, and the first range
	// determines the primary family. Required.
	ClusterIPs *Pool
	// NodePorts supplies node ports and health check node ports. Default: ClusterIPs.
	NodePorts *Pool
}

// Allocation is a change of a service that is ready to be stored. Call Commit once the service is stored, and Rollback
// otherwise. Only the first of these calls has an effect, so Rollback can be deferred.
//
// If several allocators share a store, write Service, create the claims in Taken and delete the claims in Released in
// one transaction, which must fail if a claim in Taken exists. If the outcome of that transaction is unknown, call
// Rollback: should the transaction be applied, the pools learn of its claims by following the store. For a raftstore,
// Pool.AdmitService of package cluster/glue takes care of all this.
type Allocation struct {
	Service  clusterparts.Service // the completed service, without Slices
	Taken    []Claim              // newly allocated
	Released []Claim              // no longer needed, but allocated until Commit

	pools    Allocator
	held     []Claim // of the stored service
	finished sync.Once
}

// Create completes a new service. The error has a *clusterparts.FieldError that names the field, and also matches
// ErrTaken, ErrOutside or ErrExhausted if a pool is the cause. After an error nothing is allocated.
func (a Allocator) Create(s clusterparts.Service) (*Allocation, error) {
	return a.allocateService(nil, s)
}

// Update completes s, a new version of the stored service old. The errors are the same as for Create.
//
// A family policy, cluster IPs and node ports that s omits are kept. Fields that the new type does not allow are
// cleared if they are unchanged. Cluster IPs, the primary family, the health check node port and the load-balancer
// class are immutable, but the family policy may add or remove the second family. Decoding a manifest fills in
// FamilyPolicy; clear that field if the manifest omits it and the old policy is to stay.
func (a Allocator) Update(old, s clusterparts.Service) (*Allocation, error) {
	if old.Key() != s.Key() {
		return nil, rejectField(&s, "metadata.name", "must not change: the stored service is %s", old.Key())
	}
	old = normalizeStored(old)
	return a.allocateService(&old, s)
}

// Delete returns the allocation that releases all claims of a stored service.
func (a Allocator) Delete(old clusterparts.Service) *Allocation {
	return &Allocation{Service: cloneService(old), Released: ServiceClaims(old), pools: a}
}

// Commit frees the claims in Released.
func (x *Allocation) Commit() { x.finishWith(x.Released, (*Pool).FreeClaim) }

// Rollback frees the claims in Taken, except the claims that the pool has meanwhile seen committed.
func (x *Allocation) Rollback() { x.finishWith(x.Taken, (*Pool).freeProposal) }

func (x *Allocation) finishWith(claims []Claim, free func(*Pool, Claim)) {
	x.finished.Do(func() {
		for _, c := range claims {
			if pool := x.pools.poolFor(c); pool != nil {
				free(pool, c)
			}
		}
	})
}

// ServiceClaims lists the claims to a service's node ports, health check node port and cluster IPs, each once.
func ServiceClaims(s clusterparts.Service) []Claim {
	if s.EffectiveType() == clusterparts.TypeExternalName {
		return nil // its node ports have no effect
	}

	key := s.Key()
	claims := []Claim{{Owner: key, Port: s.HealthCheckNodePort}}
	for _, p := range s.Ports {
		claims = append(claims, Claim{Owner: key, Port: p.NodePort})
	}

	for _, addr := range s.VIPs {
		claims = append(claims, Claim{Owner: key, Addr: addr})
	}

	slices.SortFunc(claims, compareClaims)
	return deleteValue(slices.Compact(claims), Claim{Owner: key})
}

func (a Allocator) poolFor(c Claim) *Pool {
	if c.Addr.IsValid() {
		return a.ClusterIPs
	}
	return cmp.Or(a.NodePorts, a.ClusterIPs)
}

// allocateService implements Create, for which old is nil, and Update.
func (a Allocator) allocateService(old *clusterparts.Service, s clusterparts.Service) (*Allocation, error) {
	if a.ClusterIPs == nil || a.ClusterIPs.prefixBits != 0 || len(a.ClusterIPs.activeFamilies()) == 0 {
		return nil, &clusterparts.FieldError{
			Object: "service.Allocator",
			Path:   "ClusterIPs",
			Reason: "must be a pool of addresses with a range that is not retired",
		}
	}

	x := &Allocation{Service: cloneService(s), pools: a}
	if err := completeSpec(old, &x.Service, a.ClusterIPs.activeFamilies()); err != nil {
		return nil, err
	}

	if old != nil {
		x.held = ServiceClaims(*old)
	}

	// Named ports come first, so that none of them is drawn for another port.
	for _, step := range []func() error{x.allocateClusterIPs, x.claimNamedNodePorts, x.allocateNodePorts} {
		if err := step(); err != nil {
			x.Rollback()
			return nil, err
		}
	}

	needed := ServiceClaims(x.Service)
	x.Released = slices.DeleteFunc(x.held, func(c Claim) bool { return slices.Contains(needed, c) })
	return x, nil
}

func (x *Allocation) allocateClusterIPs() error {
	s := &x.Service
	if s.Headless {
		return nil
	}

	for i, family := range s.Families {
		path := fmt.Sprintf("spec.clusterIPs[%d]", i)
		if i < len(s.VIPs) {
			if err := x.claimNamedValue(path, Claim{Addr: s.VIPs[i]}); err != nil {
				return err
			}
			continue
		}

		addr, err := x.pools.ClusterIPs.takeAnotherAddr(s.Key(), family == clusterparts.IPv6)
		if err != nil {
			return blameField(s, path, err)
		}

		s.VIPs, x.Taken = append(s.VIPs, addr), append(x.Taken, Claim{Owner: s.Key(), Addr: addr})
	}

	return nil
}

// claimNamedValue allocates the address or port of c, if it has one. The stored service keeps what it has, even outside
// the pool's present ranges.
func (x *Allocation) claimNamedValue(path string, c Claim) error {
	if c == (Claim{}) {
		return nil
	}

	c.Owner = x.Service.Key()
	if slices.Contains(x.held, c) || slices.Contains(x.Taken, c) {
		return nil
	}

	if err := x.pools.poolFor(c).takeUnallocated(c); err != nil {
		return blameField(&x.Service, path, err)
	}

	x.Taken = append(x.Taken, c)
	return nil
}

const healthCheckPath = "spec.healthCheckNodePort"

func nodePortPath(i int) string { return fmt.Sprintf("spec.ports[%d].nodePort", i) }

func (x *Allocation) claimNamedNodePorts() error {
	s := &x.Service
	if !allowsNodePorts(s) {
		return nil
	}

	for i, p := range s.Ports {
		if p.NodePort != 0 && p.NodePort == s.HealthCheckNodePort {
			return rejectField(s, nodePortPath(i), "%d is the health check node port", p.NodePort)
		}
		if err := x.claimNamedValue(nodePortPath(i), Claim{Port: p.NodePort}); err != nil {
			return err
		}
	}

	return x.claimNamedValue(healthCheckPath, Claim{Port: s.HealthCheckNodePort})
}

func (x *Allocation) allocateNodePorts() error {
	s := &x.Service
	for i := range s.Ports {
		if p := &s.Ports[i]; p.NodePort == 0 && needsNodePorts(s) {
			p.NodePort = siblingNodePort(s.Ports, *p)
			if err := x.fillNodePort(nodePortPath(i), &p.NodePort); err != nil {
				return err
			}
		}
	}

	if needsHealthCheck(s) {
		return x.fillNodePort(healthCheckPath, &s.HealthCheckNodePort)
	}

	return nil
}

// siblingNodePort returns the node port of the same port number in another protocol, if p can use it too, or else 0.
func siblingNodePort(ports []clusterparts.ServicePort, p clusterparts.ServicePort) uint16 {
	for _, sibling := range ports {
		collides := func(q clusterparts.ServicePort) bool {
			return q.NodePort == sibling.NodePort && protocolOf(q) == protocolOf(p)
		}
		if sibling.Port == p.Port && sibling.NodePort != 0 && !slices.ContainsFunc(ports, collides) {
			return sibling.NodePort
		}
	}
	return 0
}

// fillNodePort allocates *port if it is 0.
func (x *Allocation) fillNodePort(path string, port *uint16) (err error) {
	if *port != 0 {
		return nil
	}

	c := Claim{Owner: x.Service.Key()}
	c.Port, err = x.pools.poolFor(c).takeAnotherPort(c.Owner)
	if err != nil {
		return blameField(&x.Service, path, err)
	}

	*port, x.Taken = c.Port, append(x.Taken, c)
	return nil
}
