package kindcheck

import (
	"strings"

	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"
)

func checkIngress(o value) {
	spec := o.at("spec")
	spec.invalidIf(len(spec.present("rules", "defaultBackend")) == 0, "must have defaultBackend or rules")
	if backend := spec.at("defaultBackend"); backend.isSet() {
		checkBackend(backend)
	}

	class := spec.at("ingressClassName")
	class.match(subdomain)

	annotated := o.at("metadata.annotations").key("kubernetes.io/ingress.class")
	annotated.path = field.NewPath("annotations", "kubernetes.io/ingress.class")
	annotated.invalidIf(!o.isUpdate && annotated.isSet() && class.isSet() && !class.is(annotated.text()),
		"must agree with spec.ingressClassName")

	for _, tls := range spec.at("tls").items() {
		tls.at("secretName").match(subdomain)
		for _, host := range tls.at("hosts").items() {
			host.match(hostPattern)
		}
	}

	for _, rule := range spec.at("rules").items() {
		rule.at("host").match(hostPattern, noAddress)
		if rule.at("http").isSet() {
			rule.at("http.paths").require()
		}
		for _, route := range rule.at("http.paths").items() {
			checkIngressPath(route)
		}
	}

	checkIngressPoints(o.at("status.loadBalancer.ingress"))
}

func hostPattern(host string) []string {
	if strings.Contains(host, "*") {
		return validation.IsWildcardDNS1123Subdomain(host)
	}
	return subdomain(host)
}

func checkIngressPath(route value) {
	pathType := route.at("pathType")
	if !pathType.isSet() {
		pathType.require()
		return
	}

	pathType.oneOf("Exact", "ImplementationSpecific", "Prefix")
	if pathType.is("Exact", "Prefix") {
		route.at("path").orEmpty().match(absolutePath, cleanPath)
	} else {
		route.at("path").match(absolutePath)
	}

	checkBackend(route.at("backend"))
}

func cleanPath(path string) []string {
	hasDots := strings.Contains(path+"/", "/./") || strings.Contains(path+"/", "/../")
	hasSlashes := strings.Contains(path, "//") || strings.Contains(strings.ToLower(path), "%2f")
	return unless(!hasDots && !hasSlashes, `must have no "//", no "%2F", and no step "." or ".."`)
}

func checkBackend(backend value) {
	if len(backend.present("service", "resource")) != 1 {
		backend.invalidIf(true, "must have either service or resource")
		return
	}

	if resource := backend.at("resource"); resource.isSet() {
		checkTypedReference(resource)
		return
	}

	backend.at("service.name").require(dnsLabel)

	ports := backend.at("service.port").present("name", "number")
	backend.missingIf(len(ports) == 0, "must have the name or the number of a port")
	backend.invalidIf(len(ports) > 1, "may not have both the name and the number of a port")
	for _, port := range ports {
		checkPort(port)
	}
}

func checkTypedReference(ref value) {
	ref.at("apiGroup").match(subdomain)
	ref.at("kind").require(pathSegment)
	ref.at("name").require(pathSegment)
}

func checkIngressClass(o value) {
	controller := o.at("spec.controller")
	controller.maxBytes(250)
	controller.immutable()
	o.add(validation.IsDomainPrefixedPath(controller.path, controller.text())...)

	parameters := o.at("spec.parameters")
	if !parameters.isSet() {
		return
	}

	checkTypedReference(parameters)
	scope := parameters.at("scope")
	scope.oneOf("Cluster", "Namespace")

	namespace := parameters.at("namespace")
	namespace.missingIf(scope.is("Namespace") && !namespace.isSet(), "the scope is Namespace")
	namespace.forbiddenIf(scope.is("Cluster") && namespace.isSet(), "the scope is Cluster")
	namespace.match(dnsLabel)
}
