package api

import (
	"context"
	"net/netip"
	"slices"
)

// e2bEgress says what a sandbox may reach. All of the internet is open unless it is denied, and allowing wins.
type e2bEgress struct {
	Allow []string       `json:"allowOut,omitempty"`
	Deny  []string       `json:"denyOut,omitempty"`
	Rules map[string]any `json:"rules,omitempty"`
	Proxy any            `json:"egressProxy,omitempty"`
}

type e2bNetwork struct {
	e2bEgress
	Public     bool     `json:"allowPublicTraffic"`
	Host       string   `json:"maskRequestHost,omitempty"`
	HTTPSPorts []uint16 `json:"httpsPorts,omitempty"`
}

func (e e2bEgress) convert(hasInternet bool) (network, error) {
	if len(e.Rules) > 0 || e.Proxy != nil {
		return network{}, notServed("network.rules or network.egressProxy", "a sandbox's traffic passes no proxy")
	}

	converted := network{Allow: addPrefixLengths(e.Allow), Deny: addPrefixLengths(e.Deny)}
	if !hasInternet {
		return converted, nil
	}

	if !hasEffect(converted.Allow, converted.Deny) {
		return network{}, invalid("allowOut", "would restrict nothing, since all that denyOut lacks stays open; "+
			"add %s (ALL_TRAFFIC) to denyOut", allTraffic)
	}

	converted.Allow = append(converted.Allow, wholeInternet)
	return converted, nil
}

// hasEffect reports whether an allow list beside the open internet does what it says. Names need all traffic to be
// denied, as on E2B. Addresses may also be exceptions to a denied network, or stand for the whole internet.
func hasEffect(allow, deny []string) bool {
	if len(allow) == 0 || slices.Contains(deny, allTraffic) {
		return true
	}

	isException := false
	for _, entry := range allow {
		allowed, err := netip.ParsePrefix(entry)
		if err != nil {
			return false
		}

		overlaps := func(entry string) bool {
			denied, _ := netip.ParsePrefix(entry) // an invalid one overlaps nothing
			return denied.Overlaps(allowed)
		}
		isException = isException || entry == allTraffic || slices.ContainsFunc(deny, overlaps)
	}

	return isException
}

// addPrefixLengths writes each bare address as a network.
func addPrefixLengths(entries []string) (converted []string) {
	for _, entry := range entries {
		if addr, err := netip.ParseAddr(entry); err == nil {
			entry = netip.PrefixFrom(addr, addr.BitLen()).String()
		}
		converted = append(converted, entry)
	}

	return converted
}

func (e *e2b) describeNetwork(box sandbox) (shown e2bNetwork, hasInternet bool) {
	now, rules := box.network(), box.Spec.Visits

	shown = e2bNetwork{Public: rules.Token == "", Host: rules.Host, HTTPSPorts: rules.HTTPS}
	shown.Allow = slices.DeleteFunc(slices.Clone(now.Allow), func(entry string) bool { return entry == wholeInternet })
	shown.Deny = now.Deny

	return shown, slices.Contains(now.Allow, wholeInternet)
}

// updateNetwork replaces all rules, so a field that is left out gets its default.
func (e *e2b) updateNetwork(ctx context.Context, r *request, box sandbox) error {
	body := struct {
		e2bEgress
		Internet bool `json:"allow_internet_access"`
	}{Internet: true}
	if err := r.decode(&body); err != nil {
		return err
	}

	egress, err := body.convert(body.Internet)
	if err != nil {
		return err
	}

	return r.acknowledge(box.setNetwork(ctx, egress))
}
