package main

import (
	"fmt"
	"strings"
	"testing"
)

func TestKindsThatAreNotEnforced(t *testing.T) {
	for object, refused := range map[string]bool{
		"policy.networking.k8s.io/v1alpha1 AdminNetworkPolicy":  true,
		"policy.networking.k8s.io/v1alpha2 ClusterNetworkPolcy": true,
		"projectcalico.org/v3 NetworkPolicy":                    true,
		"crd.projectcalico.org/v1 GlobalNetworkPolicy":          true,
		"cilium.io/v2 CiliumClusterwideNetworkPolicy":           true,
		"networking.k8s.io/v1 Ingress":                          false,
		"cilium.io/v2 CiliumEndpoint":                           false,
		"kyverno.io/v1 ClusterPolicy":                           false,
	} {
		version, kind, _ := strings.Cut(object, " ")
		text := fmt.Sprintf("apiVersion: %s\nkind: %s\nmetadata: {name: x}\n", version, kind)
		for _, command := range []string{"validate", "check -from shop/web-0 -to shop/db-0:sql testdata -"} {
			for _, skip := range []bool{false, true} {
				status, out, errs := firewall(t, text,
					append(strings.Fields(command), fmt.Sprint("-skip-unenforced=", skip))...)
				if (status != exitOK) != (refused && !skip) || strings.Contains(out+errs, version) != refused {
					t.Errorf("%s, %s, skip %v: status %d, %s%s", object, command, skip, status, out, errs)
				}
			}
		}

		_, _, errs := firewall(t, text, "apply", "-netns", t.TempDir()+"/none")
		if strings.Contains(errs, kind) != refused {
			t.Errorf("%s, apply: %s", object, errs)
		}
	}
}
