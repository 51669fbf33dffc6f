package root

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	policyv1 "k8s.io/api/policy/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	storagev1 "k8s.io/api/storage/v1"
	kubelabels "k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/util/yaml"

	"agentdrive/controlplane/node/kube"
	"agentdrive/controlplane/node/podinit"
	"agentdrive/internal/testing/need"
	"agentdrive/internal/trust"
)

const chartImage = "registry.invalid/agentdrive:1"

// helm runs a command on the chart that needs no cluster.
func helm(t *testing.T, values string, args ...string) (stdout []byte, stderr string, err error) {
	t.Helper()
	need.Programs(t, "helm")
	args = append(args, "../../../../scripts/chart", "--namespace", "storage", "--set", "image="+chartImage+","+values)
	cmd := exec.Command("helm", args...)
	var complaints strings.Builder
	cmd.Env, cmd.Stderr = []string{"HOME=" + t.TempDir()}, &complaints // no kubeconfig
	stdout, err = cmd.Output()
	return stdout, complaints.String(), err
}

// release is a rendered chart.
type release []runtime.Object

// renderChart fails on fields that Kubernetes does not know, and on duplicate ones.
func renderChart(t *testing.T, values string) (r release) {
	text, stderr, err := helm(t, values, "template", "ad")
	if err != nil {
		t.Fatal(err, stderr)
	}
	scheme := runtime.NewScheme()
	groups := runtime.NewSchemeBuilder(corev1.AddToScheme, appsv1.AddToScheme, networkingv1.AddToScheme,
		policyv1.AddToScheme, rbacv1.AddToScheme, storagev1.AddToScheme)
	if err := groups.AddToScheme(scheme); err != nil {
		t.Fatal(err)
	}
	decoder := serializer.NewCodecFactory(scheme, serializer.EnableStrict).UniversalDeserializer()
	for documents := yaml.NewYAMLReader(bufio.NewReader(bytes.NewReader(text))); ; {
		document, err := documents.Read()
		if errors.Is(err, io.EOF) {
			return r
		}
		object, err := runtime.Decode(decoder, document)
		if err != nil {
			t.Fatalf("%v:\n%s", err, document)
		}
		r = append(r, object)
	}
}

func objectsOf[T runtime.Object](r release) (found []T) {
	for _, object := range r {
		if typed, ok := object.(T); ok {
			found = append(found, typed)
		}
	}
	return found
}

func named[T interface {
	runtime.Object
	GetName() string
}](t *testing.T, r release, name string) (object T) {
	t.Helper()
	for _, object := range objectsOf[T](r) {
		if object.GetName() == name {
			return object
		}
	}
	t.Fatalf("the chart has no %T named %s", object, name)
	return object
}

// pods returns the pod templates by the name of their owner.
func (r release) pods(t *testing.T) map[string]corev1.PodTemplateSpec {
	pods := map[string]corev1.PodTemplateSpec{}
	add := func(name string, selector map[string]string, pod corev1.PodTemplateSpec) {
		if !selects(selector, pod) {
			t.Errorf("%s does not select its own pods", name)
		}
		pods[name] = pod
	}
	for _, o := range objectsOf[*appsv1.Deployment](r) {
		add(o.Name, o.Spec.Selector.MatchLabels, o.Spec.Template)
	}
	for _, o := range objectsOf[*appsv1.DaemonSet](r) {
		add(o.Name, o.Spec.Selector.MatchLabels, o.Spec.Template)
	}
	for _, o := range objectsOf[*appsv1.StatefulSet](r) {
		for _, claim := range o.Spec.VolumeClaimTemplates {
			o.Spec.Template.Spec.Volumes = append(o.Spec.Template.Spec.Volumes, corev1.Volume{Name: claim.Name})
		}
		add(o.Name, o.Spec.Selector.MatchLabels, o.Spec.Template)
	}
	return pods
}

func selects(selector map[string]string, pod corev1.PodTemplateSpec) bool {
	return len(selector) > 0 && kubelabels.SelectorFromSet(selector).Matches(kubelabels.Set(pod.Labels))
}

func TestChart(t *testing.T) {
	need.Time(t)
	for name, tt := range map[string]struct{ values, wantCopies, wantPrivileged string }{
		"defaults": {"", "--copies=3", "agent csi launcher"},
		"smallest": {
			"metaserver.replicas=1,chunkserver.replicas=1,spreadServers=false,grafanaDashboard=false,workloads.images=null",
			"--copies=1", "agent csi launcher",
		},
		"virtual machines": {"workloads.vm.enabled=true,workloads.vm.hibernateAfter=off,pullSecret=pull,workloads.images.gone=null", "--copies=3", "agent csi launcher"},
		"all options": {
			"metaserver.replicas=5,metaserver.added=2,metaserver.storageClass=fast,pullSecret=pull,existingSecret=mine," +
				"chunkserver.credentialsSecret=mine,workloads.podAnnotations.number=1,node.priorityClass=," +
				"controlplane.regions=lab,controlplane.extraArgs={--gateway-url=https://run.invalid}," +
				"workloads.registry=registry.invalid/built,workloads.runtimeClass=sandboxed,workloads.gvisor=true," +
				"workloads.tolerations[0].operator=Exists,workloads.extraEgress[0].ports[0].port=443",
			"--copies=3", "agent controlplane csi launcher",
		},
	} {
		t.Run(name, func(t *testing.T) {
			if out, stderr, err := helm(t, tt.values, "lint", "--strict"); err != nil {
				t.Errorf("lint: %s%s", out, stderr)
			}
			r := renderChart(t, tt.values)
			pods := r.pods(t)
			var privileged []string
			for owner, pod := range pods {
				checkPodReferences(t, r, pod.Spec)
				for _, c := range pod.Spec.Containers {
					checkContainer(t, owner, pod.Spec, c)
					if p := c.SecurityContext.Privileged; p != nil && *p {
						privileged = append(privileged, c.Name)
					}
				}
			}
			if got := strings.Join(slices.Sorted(slices.Values(privileged)), " "); got != tt.wantPrivileged {
				t.Errorf("privileged containers: %s", got)
			}
			if args := pods["ad-metaserver"].Spec.Containers[0].Args; !slices.Contains(args, tt.wantCopies) {
				t.Errorf("want %s in %v", tt.wantCopies, args)
			}
			for _, s := range objectsOf[*corev1.Service](r) {
				if !selects(s.Spec.Selector, pods[s.Name]) {
					t.Errorf("Service %s selects no pods", s.Name)
				}
			}
			checkGeneratedFiles(t, r)
			checkWorkloadAccess(t, r, pods["ad-controlplane"])
		})
	}
}

func checkPodReferences(t *testing.T, r release, pod corev1.PodSpec) {
	if pod.ServiceAccountName != "" {
		named[*corev1.ServiceAccount](t, r, pod.ServiceAccountName)
	}
	for _, v := range pod.Volumes {
		if v.ConfigMap != nil {
			named[*corev1.ConfigMap](t, r, v.ConfigMap.Name)
		}
		if v.Secret != nil && v.Secret.SecretName != "mine" && v.Secret.SecretName != "pull" {
			named[*corev1.Secret](t, r, v.Secret.SecretName)
		}
	}
}

// checkContainer also parses the command line and the variables, as the program would.
func checkContainer(t *testing.T, owner string, pod corev1.PodSpec, c corev1.Container) {
	for _, m := range c.VolumeMounts {
		if !slices.ContainsFunc(pod.Volumes, func(v corev1.Volume) bool { return v.Name == m.Name }) {
			t.Errorf("%s mounts the unknown volume %s", owner, m.Name)
		}
	}
	if c.Image != chartImage {
		return
	}
	if pod.EnableServiceLinks == nil || *pod.EnableServiceLinks {
		t.Errorf("%s gets variables for Services, which the program may refuse", owner)
	}
	fromPod := map[string]string{"NODE": "node1", "ID": "1", "IP": "::1"}
	var env, references []string
	for _, v := range c.Env {
		if v.ValueFrom != nil {
			v.Value = fromPod[v.Name]
		}
		env, references = append(env, v.Name+"="+v.Value), append(references, "$("+v.Name+")", v.Value)
	}
	line := strings.NewReplacer(references...).Replace(strings.Join(c.Args, "\n"))
	args := strings.Split(line, "\n")
	command, _, err := parseOnly(args, env)
	if err != nil || command == nil || strings.Contains(line, "$(") {
		t.Errorf("%s runs %q: %v", owner, args, err)
	}
}

// checkGeneratedFiles reads the settings and the key with the program's own parsers.
func checkGeneratedFiles(t *testing.T, r release) {
	file := func(content []byte) string {
		path := filepath.Join(t.TempDir(), "file")
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	settings, err := kube.LoadSettings(file([]byte(named[*corev1.ConfigMap](t, r, "ad-settings").Data["kubernetes.json"])))
	if err != nil {
		t.Fatal(err)
	}
	named[*corev1.Namespace](t, r, settings.Namespace)
	mounts := r.pods(t)["ad-node"].Spec.Containers[1].VolumeMounts
	if slices.ContainsFunc(mounts, func(m corev1.VolumeMount) bool { return m.MountPath == "/sys/fs/cgroup" }) != (settings.VM != nil) {
		t.Errorf("with the virtual machines %+v, the node agent has %v", settings.VM, mounts)
	}
	if len(settings.Images) > 0 || settings.ImageDaemonSet != "" {
		named[*appsv1.DaemonSet](t, r, settings.ImageDaemonSet)
	}
	if settings.PodAnnotations["karpenter.sh/do-not-disrupt"] != "true" {
		t.Errorf("workloads have the annotations %v", settings.PodAnnotations)
	}
	for _, secret := range objectsOf[*corev1.Secret](r) {
		if _, err := trust.Load(file(secret.Data["cluster.key"])); err != nil {
			t.Error(err)
		}
	}
}

// The control plane, and nothing else, may manage and reach the pods of workloads.
func checkWorkloadAccess(t *testing.T, r release, controlPlane corev1.PodTemplateSpec) {
	rules := named[*rbacv1.Role](t, r, "controlplane").Rules
	if len(rules) != 2 || strings.Join(append(rules[0].Resources, rules[0].Verbs...), " ") != "pods create delete get list patch watch" ||
		fmt.Sprint(rules[1].Resources, rules[1].ResourceNames, rules[1].Verbs) != "[daemonsets] [images] [patch]" {
		t.Errorf("the control plane may %v", rules)
	}
	subjects := named[*rbacv1.RoleBinding](t, r, "controlplane").Subjects
	if len(subjects) != 1 || subjects[0].Name != controlPlane.Spec.ServiceAccountName || subjects[0].Namespace != "storage" {
		t.Errorf("the role is bound to %v", subjects)
	}
	ingress := named[*networkingv1.NetworkPolicy](t, r, "workloads").Spec.Ingress
	if len(ingress) != 1 || len(ingress[0].From) != 1 || !selects(ingress[0].From[0].PodSelector.MatchLabels, controlPlane) {
		t.Fatalf("workloads accept %v", ingress)
	}
	var ports []int
	for _, p := range ingress[0].Ports {
		ports = append(ports, p.Port.IntValue())
	}
	if !slices.Equal(ports, []int{podinit.APIPort, podinit.ControlPort}) {
		t.Errorf("workloads are reached on the ports %v", ports)
	}
}

const aPool = "workloads.pools[0].image=x,workloads.pools[0].memory=64,workloads.pools[0].size=1"

func TestChartStandby(t *testing.T) {
	for value, want := range map[string]string{"null": "15s", "0": "off", "false": "off", "1m30s": "1m30s"} {
		r := renderChart(t, aPool+",workloads.standbyAfter="+value)
		if args := r.pods(t)["ad-controlplane"].Spec.Containers[0].Args; !slices.Contains(args, "--standby-after="+want) {
			t.Errorf("%s gives %v", value, args)
		}
		checkGeneratedFiles(t, r)
	}
}

func TestChartRefusesBadValues(t *testing.T) {
	for values, want := range map[string]string{
		"image=":                      "set image",
		"metaserver.replicas=2":       "must be 1, 3 or 5",
		"workloads.namespace=storage": "must not be the namespace of the release",
		"workloads.standbyAfter=30":   "a time such as 15s",
		"workloads.standbyAfter=true": "a time such as 15s",
		"ingress.enabled=true":        "must be host names",
		"workloads.pools.image=x":     "must be a list",

		"workloads.pools[0].image=x,workloads.pools[0].memory=4Gi,workloads.pools[0].size=1": "each of workloads.pools",
		"workloads.pools[0].image=x,workloads.pools[0].memory=64":                            "each of workloads.pools",
		aPool + ",workloads.pools[0].regions=lab":                                            "each of workloads.pools",
		"workloads.vm.enabled=true,workloads.userNamespaces=true":                            "does not work with",
		"workloads.vm.enabled=true,workloads.vm.hibernateAfter=10":                           "a time such as 10m",
		"workloads.vm.enabled=true,workloads.vm.emulated=true,workloads.vm.cpu=EPYC":         "does not work with emulated",
		"node.cacheKeepFreePercent=20%":                                                      "from 0 to 100",
		aPool + ",workloads.userNamespaces=true":                                             "do not work with",
	} {
		if _, stderr, err := helm(t, values, "template", "ad"); err == nil || !strings.Contains(stderr, want) {
			t.Errorf("%s: %v, %s", values, err, stderr)
		}
	}
}

func TestChartOnManagedClusters(t *testing.T) {
	r := renderChart(t, "chunkserver.envFrom[0].secretRef.name=s3,chunkserver.credentialsSecret=mine,workloads.nameServers={192.0.2.53/32}")
	admitted := named[*corev1.ResourceQuota](t, r, "ad-node").Spec.ScopeSelector.MatchExpressions[0].Values
	for owner, pod := range r.pods(t) {
		if want := owner == "ad-node" || owner == "ad-mounter"; slices.Contains(admitted, pod.Spec.PriorityClassName) != want {
			t.Errorf("%s has the priority class %q, and the quota covers %v", owner, pod.Spec.PriorityClassName, admitted)
		}
		c := pod.Spec.Containers[0]
		hasFile := slices.ContainsFunc(c.VolumeMounts, func(m corev1.VolumeMount) bool { // a subPath would not be renewed
			return m.SubPath == "" && slices.Contains(c.Env, corev1.EnvVar{Name: "AWS_SHARED_CREDENTIALS_FILE", Value: m.MountPath + "/credentials"})
		})
		if want := owner == "ad-chunkserver"; hasFile != want || (len(c.EnvFrom) == 1) != want {
			t.Errorf("%s: credentials file %v, variables from %v", owner, hasFile, c.EnvFrom)
		}
	}
	for _, rule := range named[*networkingv1.NetworkPolicy](t, r, "workloads").Spec.Egress {
		if len(rule.To) == 0 {
			t.Errorf("workloads reach %v at every address", rule.Ports)
		}
	}
}

// The mount daemon inherits the launcher's variables. A null is what `helm upgrade --reuse-values` gives a new value.
func TestChartCacheYieldsBeforeTheKubeletEvicts(t *testing.T) {
	for values, want := range map[string]string{"": "20", "node.cacheKeepFreePercent=null": "20", "node.cacheKeepFreePercent=35": "35"} {
		env := renderChart(t, values).pods(t)["ad-mounter"].Spec.Containers[0].Env
		if !slices.Contains(env, corev1.EnvVar{Name: "AGENTDRIVE_CACHE_KEEP_FREE", Value: want}) {
			t.Errorf("%q gives %v", values, env)
		}
	}
}

func TestChartProcessorModel(t *testing.T) {
	for values, want := range map[string]string{"": "Haswell-v4", "workloads.vm.cpu=host": "host", "workloads.vm.emulated=true": ""} {
		file := filepath.Join(t.TempDir(), "kubernetes.json")
		text := named[*corev1.ConfigMap](t, renderChart(t, "workloads.vm.enabled=true,"+values), "ad-settings").Data["kubernetes.json"]
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if settings, err := kube.LoadSettings(file); err != nil || settings.VM.CPU != want {
			t.Errorf("%q gives %+v, %v", values, settings.VM, err)
		}
	}
}

func TestChartIngress(t *testing.T) {
	need.Time(t)
	if got := objectsOf[*networkingv1.Ingress](renderChart(t, "ingress=null")); len(got) != 0 { // as after --reuse-values
		t.Errorf("without its values, the chart has %v", got)
	}
	const hosts = "ingress.enabled=true,ingress.apiHost=drive.invalid,ingress.gatewayHost=run.invalid,"
	for values, want := range map[string]string{
		"ingress.annotations=null,ingress.className=null,ingress.tlsSecret=null,ingress.previewDomain=null": "drive.invalid=api run.invalid=gateway",
		"ingress.annotations.a=1,ingress.className=c,ingress.tlsSecret=s,ingress.previewDomain=p.invalid":   "*.p.invalid=gateway drive.invalid=api run.invalid=gateway",
	} {
		r := renderChart(t, hosts+values)
		var routes []string
		for _, rule := range named[*networkingv1.Ingress](t, r, "ad").Spec.Rules {
			to := rule.HTTP.Paths[0].Backend.Service
			named[*corev1.Service](t, r, to.Name)
			routes = append(routes, rule.Host+"="+to.Port.Name)
		}
		env := r.pods(t)["ad-controlplane"].Spec.Containers[0].Env
		if strings.Join(routes, " ") != want || !slices.Contains(env, corev1.EnvVar{Name: "AGENTDRIVE_API_URL", Value: "https://drive.invalid"}) {
			t.Errorf("%s: routes %v, environment %v", values, routes, env)
		}
	}
}
