package podcheck

import (
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/validation"
)

func checkMode(at place, mode *int32) {
	if n := valueOf(mode); n < 0 || n > 0o777 {
		at.invalid(n, "must be between 0 and 0777 (octal)")
	}
}

func checkKeyFile(at place, file *corev1.KeyToPath) {
	at.in("key").required(file.Key)
	at.in("path").required(file.Path, projectedPath)
	checkMode(at.in("mode"), file.Mode)
}

func checkSecretVolume(at place, s *corev1.SecretVolumeSource) {
	at.in("secretName").required(s.SecretName)
	checkMode(at.in("defaultMode"), s.DefaultMode)
	each(at.in("items"), s.Items, checkKeyFile)
}

func checkConfigMapVolume(at place, s *corev1.ConfigMapVolumeSource) {
	at.in("name").required(s.Name)
	checkMode(at.in("defaultMode"), s.DefaultMode)
	each(at.in("items"), s.Items, checkKeyFile)
}

func checkDownwardVolume(at place, s *corev1.DownwardAPIVolumeSource) {
	checkMode(at.in("defaultMode"), s.DefaultMode)
	for _, file := range s.Items {
		checkDownwardFile(at, &file)
	}
}

func checkDownwardFile(at place, file *corev1.DownwardAPIVolumeFile) {
	at.in("path").required(file.Path, projectedPath)
	checkMode(at.in("mode"), file.Mode)

	const why = "each item must have exactly one of fieldRef and resourceFieldRef"
	switch {
	case file.FieldRef != nil:
		checkObjectField(at.in("fieldRef"), file.FieldRef, fileFields)
		at.invalidIf(file.ResourceFieldRef != nil, why)
	case file.ResourceFieldRef != nil:
		at.in("resourceFieldRef.containerName").required(file.ResourceFieldRef.ContainerName)
		checkResourceField(at.in("resourceFieldRef"), file.ResourceFieldRef)
	default:
		at.requireIf(true, why)
	}
}

// projection is a projected volume, whose sources share one directory.
type projection struct {
	at    place
	files names
}

func (v projection) addFile(name string) {
	isTaken := v.files.repeats(name)
	if isTaken && name != "" {
		v.at.invalid(name, "is the path of two files")
	}
}

func (p *pod) checkProjectedVolume(at place, s *corev1.ProjectedVolumeSource) {
	checkMode(at.in("defaultMode"), s.DefaultMode)

	v := projection{at, names{}}
	each(at.in("sources"), s.Sources, func(at place, s *corev1.VolumeProjection) {
		sources := countTrue(s.Secret != nil, s.ConfigMap != nil, s.DownwardAPI != nil, s.ServiceAccountToken != nil,
			s.ClusterTrustBundle != nil, s.PodCertificate != nil)
		at.forbidIf(sources > 1, "may not specify more than 1 volume type")

		ifSet(at.in("secret"), (*corev1.ConfigMapProjection)(s.Secret), v.checkKeys)
		ifSet(at.in("configMap"), s.ConfigMap, v.checkKeys)
		ifSet(at.in("clusterTrustBundle"), s.ClusterTrustBundle, v.checkBundle)
		ifSet(at.in("podCertificate"), s.PodCertificate, v.checkCertificate)
		for _, file := range valueOf(s.DownwardAPI).Items {
			checkDownwardFile(at.in("downwardAPI"), &file)
			v.addFile(file.Path)
		}

		ifSet(at.in("serviceAccountToken"), s.ServiceAccountToken, v.checkToken)
		lacksAccount := s.ServiceAccountToken != nil && p.ServiceAccountName == "" && !p.isTemplate
		at.in("serviceAccountToken").forbidIf(lacksAccount, "needs spec.serviceAccountName")
	})
}

func (v projection) checkKeys(at place, s *corev1.ConfigMapProjection) {
	at.in("name").required(s.Name)
	each(at.in("items"), s.Items, checkKeyFile)
	for _, file := range s.Items {
		v.addFile(file.Path)
	}
}

func (v projection) checkToken(at place, s *corev1.ServiceAccountTokenProjection) {
	if seconds := valueOf(s.ExpirationSeconds); seconds < 600 || seconds > 1<<32 {
		at.in("expirationSeconds").invalid(seconds, "must be between 10 minutes and 2^32 seconds")
	}
	v.at.in("path").required(s.Path, projectedPath)
}

func (v projection) checkBundle(at place, s *corev1.ClusterTrustBundleProjection) {
	switch {
	case s.Name != nil && s.SignerName != nil:
		at.invalidIf(true, "must have only one of name and signerName")
	case s.Name != nil:
		at.in("name").required((*s.Name)[strings.LastIndexByte(*s.Name, ':')+1:], subdomain)
		at.in("labelSelector").invalidIf(s.LabelSelector != nil, "cannot be set together with name")
	case s.SignerName != nil:
		at.in("signerName").required(*s.SignerName, signerName)
		checkSelector(at.in("labelSelector"), s.LabelSelector)
	default:
		at.requireIf(true, "must have name or signerName")
	}

	at.in("path").required(s.Path, projectedPath)
	v.addFile(s.Path)
}

func signerName(text string) []string {
	domain, name, _ := strings.Cut(text, "/")
	isValid := len(text) <= 571 && strings.Contains(domain, ".") && len(subdomain(domain)) == 0
	for part := range strings.SplitSeq(name, ".") {
		isValid = isValid && len(subdomain(part)) == 0
	}
	return complainIf(!isValid, "must be a domain and a name, such as example.com/signer")
}

func (v projection) checkCertificate(at place, s *corev1.PodCertificateProjection) {
	at.in("signerName").required(s.SignerName, signerName)
	oneOf(at.in("keyType"), s.KeyType, "RSA3072", "RSA4096", "ECDSAP256", "ECDSAP384", "ECDSAP521", "ED25519")
	ifSet(at.in("maxExpirationSeconds"), s.MaxExpirationSeconds, checkCertificateLifetime)
	for key := range s.UserAnnotations {
		at.add(validation.IsDomainPrefixedKey(at.in("userAnnotations").path(), strings.ToLower(key))...)
	}

	checkFile := func(name, file string) {
		at.in(name).optional(file, projectedPath)
		v.addFile(file)
	}

	checkFile("credentialBundlePath", s.CredentialBundlePath)
	checkFile("keyPath", s.KeyPath)
	checkFile("certificateChainPath", s.CertificateChainPath)
	at.requireIf(s.CredentialBundlePath+s.KeyPath+s.CertificateChainPath == "", "must have the path of a file")
}

// checkCertificateLifetime has the words that the conformance tests look for.
func checkCertificateLifetime(at place, seconds *int32) {
	const least, most, text = 3600, 91 * 24 * 3600, "if provided, maxExpirationSeconds must be %s %d"
	if *seconds < least {
		at.invalid(*seconds, fmt.Sprintf(text, ">=", least))
	} else if *seconds > most {
		at.invalid(*seconds, fmt.Sprintf(text, "<=", most))
	}
}
