package helm

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// If it is set, the test binary becomes the container that it describes.
const containerVariable = "HELM_TEST_CONTAINER"

type metadata struct {
	Name, Namespace, UID, DeletionTimestamp string
	Labels                                  map[string]string
}

// What the kubelet of these tests understands of a pod.
type pod struct {
	Metadata metadata
	Spec     struct {
		Hostname, Subdomain, RestartPolicy, ServiceAccountName string
		Containers                                             []struct {
			Command, Args []string
			Env           []struct {
				Name, Value string
				ValueFrom   struct {
					FieldRef         *struct{ FieldPath string }
					ResourceFieldRef *struct{ Resource string }
					ConfigMapKeyRef  *struct {
						Name, Key string
						Optional  bool
					}
				}
			}
			Resources      struct{ Limits struct{ Memory string } }
			VolumeMounts   []struct{ Name, MountPath string }
			ReadinessProbe *struct{ HTTPGet struct{ Path string } }
		}
		Volumes []volume
	}
}

type volume struct {
	Name                  string
	PersistentVolumeClaim *struct{ ClaimName string }
	// The service account's token, which the API server adds.
	Projected *struct{}
	Secret    *struct {
		SecretName  string
		Optional    bool
		DefaultMode os.FileMode
		Items       []struct{ Key, Path string }
	}
}

// A process with the arguments, the environment and the volumes of a container. Its image is the machine's file system.
type container struct {
	Network string
	// The binary and its arguments.
	Args        []string
	Environment []string
	// Directories of the machine, by their path in the container.
	Mounts map[string]string
}

func (c container) command() *exec.Cmd {
	self, _ := os.Executable()
	description, _ := json.Marshal(c)
	// `ip netns exec` also creates a mount namespace.
	command := exec.Command("ip", "netns", "exec", c.Network, self)
	command.Env = append(os.Environ(), containerVariable+"="+string(description))
	return command
}

// A shell script that runs its arguments in the container, as `kubectl exec` does.
func (c container) execScript() []byte {
	c.Args = nil
	command := c.command()
	script := "exec env"
	for _, word := range append([]string{command.Env[len(command.Env)-1]}, command.Args...) {
		script += " '" + strings.ReplaceAll(word, "'", `'\''`) + "'"
	}
	return []byte(script + ` "$@"`)
}

// Replaces this process with that of the container. Returns only if that fails.
func enterContainer(description string) error {
	var c container
	if err := json.Unmarshal([]byte(description), &c); err != nil {
		return err
	}
	c.Args = append(c.Args, os.Args[1:]...)
	binary, err := exec.LookPath(c.Args[0])
	if err != nil {
		return err
	}
	for _, path := range []string{"/var/lib", "/run/secrets"} {
		if err := syscall.Mount("tmpfs", path, "tmpfs", 0, ""); err != nil {
			return err
		}
	}
	for path, source := range c.Mounts {
		if !strings.HasPrefix(path, "/var/lib/") && !strings.HasPrefix(path, "/var/run/secrets/") {
			return fmt.Errorf("mounting %s would change the machine's file system", path)
		}
		if err := errors.Join(os.MkdirAll(path, 0o755), syscall.Mount(source, path, "", syscall.MS_BIND, "")); err != nil {
			return err
		}
	}
	// As under readOnlyRootFilesystem.
	for _, flags := range []uintptr{syscall.MS_REC, syscall.MS_REMOUNT | syscall.MS_RDONLY | syscall.MS_NOSUID | syscall.MS_NODEV} {
		if err := syscall.Mount("/tmp", "/tmp", "", syscall.MS_BIND|flags, ""); err != nil {
			return err
		}
	}
	return syscall.Exec(binary, c.Args, c.Environment)
}

var reference = regexp.MustCompile(`\$\$|\$\(\w+\)`)

// Describes the container of a pod as it would start now. Fails while an object that it needs is missing.
func (k *kubernetes) container(p pod, network string) (container, error) {
	spec, namespace := p.Spec.Containers[0], p.Metadata.Namespace
	c := container{Network: network, Mounts: map[string]string{}}
	if c.Args = slices.Clone(spec.Command); c.Args == nil {
		c.Args = []string{"d-engine"}
	}
	api := gateway
	if namespace == ipv6Namespace {
		api = gateway6
	}
	c.Environment = []string{"KUBERNETES_SERVICE_HOST=" + api, "KUBERNETES_SERVICE_PORT=" + apiPort, "PATH=" + os.Getenv("PATH")}
	expansions := map[string]string{"$$": "$"}
	expand := func(text string) string {
		return reference.ReplaceAllStringFunc(text, func(found string) string {
			if value, isKnown := expansions[found]; isKnown {
				return value
			}
			return found
		})
	}
	for _, variable := range spec.Env {
		value := expand(variable.Value)
		switch from := variable.ValueFrom; {
		case from.FieldRef != nil:
			value = map[string]string{"metadata.name": p.Metadata.Name, "metadata.namespace": namespace}[from.FieldRef.FieldPath]
		case from.ResourceFieldRef != nil && from.ResourceFieldRef.Resource == "limits.memory":
			gibibytes, err := strconv.Atoi(strings.TrimSuffix(spec.Resources.Limits.Memory, "Gi"))
			if err != nil {
				return c, err
			}
			value = strconv.Itoa(gibibytes << 30)
		case from.ConfigMapKeyRef != nil:
			var config struct{ Data map[string]string }
			err := k.request("GET", core(namespace, "configmaps", from.ConfigMapKeyRef.Name), nil, &config)
			if errors.Is(err, errNotFound) && from.ConfigMapKeyRef.Optional {
				continue
			} else if err != nil {
				return c, err
			}
			value = config.Data[from.ConfigMapKeyRef.Key]
		}
		expansions["$("+variable.Name+")"] = value
		c.Environment = append(c.Environment, variable.Name+"="+value)
	}
	for _, argument := range spec.Args {
		c.Args = append(c.Args, expand(argument))
	}
	for _, volume := range p.Spec.Volumes {
		directory, err := k.provide(p, volume)
		if err != nil {
			return c, err
		}
		for _, mount := range spec.VolumeMounts {
			if mount.Name == volume.Name {
				c.Mounts[mount.MountPath] = directory
			}
		}
	}
	return c, nil
}

// Returns the directory of a volume. A claim is bound only now, as with volumeBindingMode: WaitForFirstConsumer.
func (k *kubernetes) provide(p pod, v volume) (string, error) {
	namespace := p.Metadata.Namespace
	directory := filepath.Join(k.directory, "volumes", p.Metadata.UID+"-"+v.Name)
	files := map[string][]byte{}
	mode := os.FileMode(0o644)
	var err error
	switch {
	case v.PersistentVolumeClaim != nil:
		var claim struct{ Metadata metadata }
		path := core(namespace, "persistentvolumeclaims", v.PersistentVolumeClaim.ClaimName) + "/status"
		err = k.request("PATCH", path, object{"status": object{"phase": "Bound"}}, &claim)
		directory = filepath.Join(k.directory, "volumes", claim.Metadata.UID)
	case v.Projected != nil:
		var issued struct{ Status struct{ Token string } }
		err = k.request("POST", core(namespace, "serviceaccounts", p.Spec.ServiceAccountName)+"/token", object{}, &issued)
		files["token"], files["ca.crt"], files["namespace"] = []byte(issued.Status.Token), k.ca.certificate, []byte(namespace)
	case v.Secret != nil:
		// Writable, because each start of a container writes the files again.
		mode = v.Secret.DefaultMode | 0o200
		var secret struct{ Data map[string][]byte }
		err = k.request("GET", core(namespace, "secrets", v.Secret.SecretName), nil, &secret)
		if errors.Is(err, errNotFound) && v.Secret.Optional {
			err = nil
		}
		for _, item := range v.Secret.Items {
			if content, exists := secret.Data[item.Key]; exists {
				files[item.Path] = content
			}
		}
		if v.Secret.Items == nil {
			files = secret.Data
		}
	}
	if err != nil {
		return "", err
	}
	err = os.MkdirAll(directory, 0o755)
	for name, content := range files {
		err = errors.Join(err, os.WriteFile(filepath.Join(directory, name), content, mode))
	}
	return directory, err
}
