package service

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// completeSpec validates s and fills in everything that needs no allocation. old is nil for a new service. cluster
// lists the cluster's families, the primary one first.
func completeSpec(old, s *clusterparts.Service, cluster []clusterparts.Family) error {
	s.Type = s.EffectiveType()
	s.LoadBalancerIPs = nil // proxies trust the status, so it must not come from the service's author
	if old != nil {
		s.LoadBalancerIPs = old.LoadBalancerIPs
		dropFieldsOfFormerType(old, s)
		inheritNodePorts(old, s)
		if err := inheritClusterIPs(old, s); err != nil {
			return err
		}
	}

	if err := s.Validate(); err != nil || !needsClusterIP(s) {
		return err
	}

	inferFamilies(s)
	// An unrelated update neither adds a family that the cluster has gained nor fails for one that it has lost.
	if old == nil || len(s.Families) == 0 || s.FamilyPolicy != old.FamilyPolicy ||
		!slices.Equal(s.Families, old.Families) {
		if err := chooseFamilies(s, cluster); err != nil {
			return err
		}
	}

	if old == nil {
		return nil
	}

	return checkImmutableFields(old, s)
}

// normalizeStored makes the implied fields of a stored service explicit.
func normalizeStored(s clusterparts.Service) clusterparts.Service {
	s = cloneService(s)
	s.Type = s.EffectiveType()
	if needsClusterIP(&s) {
		inferFamilies(&s)
	}
	return s
}

func needsClusterIP(s *clusterparts.Service) bool { return s.Type != clusterparts.TypeExternalName }

func allowsNodePorts(s *clusterparts.Service) bool {
	return s.Type == clusterparts.TypeNodePort || isLoadBalancer(s)
}

func needsNodePorts(s *clusterparts.Service) bool { return allowsNodePorts(s) && !s.NoNodePorts }

func needsHealthCheck(s *clusterparts.Service) bool {
	return isLoadBalancer(s) && s.ExternalPolicy == clusterparts.PolicyLocal
}

func allowsExternalPolicy(s *clusterparts.Service) bool {
	return allowsNodePorts(s) || needsClusterIP(s) && len(s.ExternalIPs) > 0
}

// isManualHeadless reports a service whose endpoints may be anywhere, so that the cluster's families do not limit it.
func isManualHeadless(s *clusterparts.Service) bool { return s.Headless && len(s.Selector) == 0 }

func usesNodePort(s *clusterparts.Service, port uint16) bool {
	return slices.ContainsFunc(s.Ports, func(p clusterparts.ServicePort) bool { return p.NodePort == port })
}

func familyName(ipv6 bool) clusterparts.Family {
	if ipv6 {
		return clusterparts.IPv6
	}
	return clusterparts.IPv4
}

// activeFamilies lists the families of the ranges that are not retired, in their order.
func (p *Pool) activeFamilies() (families []clusterparts.Family) {
	for _, r := range p.ranges {
		if f := familyName(r.First.Is6()); !r.retired && !slices.Contains(families, f) {
			families = append(families, f)
		}
	}
	return families
}

// inferFamilies adds the families of the cluster IPs, and the default policy.
func inferFamilies(s *clusterparts.Service) {
	for i := len(s.Families); i < len(s.VIPs); i++ {
		s.Families = append(s.Families, familyName(s.VIPs[i].Is6()))
	}
	policy := clusterparts.SingleStack
	if len(s.Families) > 1 || isManualHeadless(s) && len(s.Families) == 0 {
		policy = clusterparts.RequireDualStack
	}
	s.FamilyPolicy = cmp.Or(s.FamilyPolicy, policy)
}

// chooseFamilies completes the families by the policy, and checks that the cluster has them.
func chooseFamilies(s *clusterparts.Service, cluster []clusterparts.Family) error {
	dualStack := len(cluster) > 1 || isManualHeadless(s)
	if !dualStack && s.FamilyPolicy == clusterparts.RequireDualStack {
		return rejectField(s, "spec.ipFamilyPolicy", "must not be RequireDualStack: the cluster has only %s",
			cluster[0])
	}

	for i, f := range s.Families {
		if !dualStack && f != cluster[0] {
			return rejectField(s, fmt.Sprintf("spec.ipFamilies[%d]", i), "is %s, but the cluster has only %s",
				f, cluster[0])
		}
	}

	if len(s.Families) == 0 {
		s.Families = append(s.Families, cluster[0])
	}
	if dualStack && len(s.Families) == 1 && s.FamilyPolicy != clusterparts.SingleStack {
		s.Families = append(s.Families, familyName(s.Families[0] == clusterparts.IPv4))
	}

	return nil
}

// dropFieldsOfFormerType clears the fields that s no longer allows, so that a client can read a service, change only
// its type and write it back. A field that the client has also changed is left for Validate to reject.
func dropFieldsOfFormerType(old, s *clusterparts.Service) {
	if !needsClusterIP(s) {
		clearUnchanged(old.Headless, &s.Headless)
		clearUnchanged(old.FamilyPolicy, &s.FamilyPolicy)
		clearUnchanged(old.InternalPolicy, &s.InternalPolicy)
		truncateUnchanged(old.VIPs, &s.VIPs, 0)
		truncateUnchanged(old.Families, &s.Families, 0)
	} else {
		clearUnchanged(old.ExternalName, &s.ExternalName)
	}

	for i := range s.Ports {
		if !allowsNodePorts(s) && usesNodePort(old, s.Ports[i].NodePort) {
			s.Ports[i].NodePort = 0
		}
	}

	if !needsHealthCheck(s) {
		clearUnchanged(old.HealthCheckNodePort, &s.HealthCheckNodePort)
	}
	if !allowsExternalPolicy(s) {
		clearUnchanged(old.ExternalPolicy, &s.ExternalPolicy)
	}

	if !isLoadBalancer(s) {
		clearUnchanged(old.NoNodePorts, &s.NoNodePorts)
		clearUnchanged(old.LoadBalancerClass, &s.LoadBalancerClass)
		s.LoadBalancerIPs = nil
	}
}

func clearUnchanged[T comparable](old T, field *T) {
	if *field == old {
		*field = *new(T)
	}
}

func truncateUnchanged[T comparable](old []T, field *[]T, length int) {
	if len(old) > length && slices.Equal(*field, old) {
		*field = append([]T(nil), old[:length]...)
	}
}

// inheritNodePorts keeps the node ports that s omits, by the names of its ports, unless s has moved them to other
// ports.
func inheritNodePorts(old, s *clusterparts.Service) {
	if needsHealthCheck(s) {
		s.HealthCheckNodePort = cmp.Or(s.HealthCheckNodePort, old.HealthCheckNodePort)
	}
	if !needsNodePorts(old) || !needsNodePorts(s) {
		return
	}

	byName := map[string]uint16{}
	for _, p := range old.Ports {
		if !usesNodePort(s, p.NodePort) {
			byName[p.Name] = p.NodePort
		}
	}

	for i, p := range s.Ports {
		s.Ports[i].NodePort = cmp.Or(p.NodePort, byName[p.Name])
	}
}

// inheritClusterIPs keeps the cluster IPs, families and policy that s omits. SingleStack removes the second family.
func inheritClusterIPs(old, s *clusterparts.Service) error {
	if !needsClusterIP(old) || !needsClusterIP(s) {
		return nil
	}

	s.FamilyPolicy = cmp.Or(s.FamilyPolicy, old.FamilyPolicy)
	if namesOnlyPrimaryIP(old, s) {
		s.VIPs, s.Families = nil, nil
	}
	if len(s.VIPs) == 0 && !s.Headless {
		s.VIPs, s.Headless = slices.Clone(old.VIPs), old.Headless
	}
	if len(s.Families) == 0 {
		s.Families = slices.Clone(old.Families)
	}

	if s.FamilyPolicy == clusterparts.SingleStack {
		truncateUnchanged(old.VIPs, &s.VIPs, 1)
		truncateUnchanged(old.Families, &s.Families, 1)
	} else if len(s.VIPs) == 1 && len(old.VIPs) > 1 || len(s.Families) < len(old.Families) {
		return rejectField(s, "spec.ipFamilyPolicy", "must be SingleStack to release the second family")
	}

	return nil
}

// namesOnlyPrimaryIP reports whether s is like a manifest with the stored clusterIP and without clusterIPs, which says
// nothing about the second family.
func namesOnlyPrimaryIP(old, s *clusterparts.Service) bool {
	return len(old.VIPs) > 1 && slices.Equal(s.VIPs, old.VIPs[:1]) &&
		(len(s.Families) == 0 || slices.Equal(s.Families, old.Families[:1]))
}

// checkImmutableFields need not check the families: Validate ties them to the cluster IPs, and a headless service may
// change them.
func checkImmutableFields(old, s *clusterparts.Service) error {
	errs := validation.FieldErrors{Object: "Service " + s.Key()}
	if needsClusterIP(old) && old.Headless != s.Headless {
		errs.Add("spec.clusterIPs[0]", "must not change to or from None")
	}

	for i := range min(len(old.VIPs), len(s.VIPs)) {
		if old.VIPs[i] != s.VIPs[i] {
			errs.Addf(fmt.Sprintf("spec.clusterIPs[%d]", i), "must stay %v", old.VIPs[i])
		}
	}

	if needsHealthCheck(s) && old.HealthCheckNodePort != 0 && s.HealthCheckNodePort != old.HealthCheckNodePort {
		errs.Addf(healthCheckPath, "must stay %d", old.HealthCheckNodePort)
	}
	if isLoadBalancer(old) && isLoadBalancer(s) && s.LoadBalancerClass != old.LoadBalancerClass {
		errs.Addf("spec.loadBalancerClass", "must stay %q", old.LoadBalancerClass)
	}

	return errs.Err()
}
