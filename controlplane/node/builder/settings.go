package builder

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/internal/atomicfile"
	"agentdrive/internal/errs"
	"agentdrive/internal/strictjson"
	"agentdrive/internal/units"
)

// Settings is the operator's configuration of builds, mirrors and certificates.
type Settings struct {
	Concurrency int
	Timeout     time.Duration
	// Env points package managers at the mirrors and certificates.
	Env []node.Env
	// AptMirror replaces the public archive in the apt sources of the base images.
	AptMirror string

	allow        []netip.AddrPort
	memory, disk uint64            // bytes
	files        map[string]string // that Env refers to, by name in node.InsideDir
}

type settingsFile struct {
	PipIndex     string   `json:"pip_index"`
	NPMRegistry  string   `json:"npm_registry"`
	CondaChannel string   `json:"conda_channel"`
	GoProxy      string   `json:"go_proxy"`
	AptProxy     string   `json:"apt_proxy"`
	AptMirror    string   `json:"apt_mirror"`
	CAFile       string   `json:"ca_file"`
	Allow        []string `json:"allow"`
	Concurrency  int      `json:"concurrency"`
	Timeout      string   `json:"timeout"`
	Memory       string   `json:"memory"`
	Disk         string   `json:"disk"`
}

const (
	systemBundle = "/etc/ssl/certs/ca-certificates.crt"
	bundleName   = "ca.pem"
	aptName      = "apt.conf"
)

// LoadSettings reads builds.json in a data directory. The file is optional.
func LoadSettings(dataDir string) (*Settings, error) {
	name := filepath.Join(dataDir, "builds.json")
	f := settingsFile{Concurrency: 2, Timeout: "30m", Memory: "4GiB", Disk: "20GiB"}
	text, err := os.ReadFile(name)
	if err == nil {
		err = strictjson.Unmarshal(bytes.TrimPrefix(text, []byte("\ufeff")), &f)
	}
	if f.CAFile != "" && !filepath.IsAbs(f.CAFile) {
		f.CAFile = filepath.Join(dataDir, f.CAFile)
	}
	s := &Settings{files: map[string]string{}}
	if err == nil || errors.Is(err, os.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		err = errors.Join(s.setLimits(f), s.setCA(f.CAFile), s.setMirrors(f))
	}
	if err != nil {
		return nil, errs.E("", errs.Invalid, name, err)
	}
	return s, nil
}

func (s *Settings) setLimits(f settingsFile) (err error) {
	if s.Concurrency = f.Concurrency; s.Concurrency < 1 || s.Concurrency > 64 {
		return errors.New("concurrency must be from 1 to 64")
	}
	if s.Timeout, err = units.ParseDuration(f.Timeout); err != nil {
		return fmt.Errorf("timeout: %w", err)
	}
	if s.memory, err = units.ParseSize(f.Memory); err != nil || s.memory < 256<<20 {
		return fmt.Errorf("memory is %q, but must be a size of at least 256MiB", f.Memory)
	}
	if s.disk, err = units.ParseSize(f.Disk); err != nil || s.disk < 64<<20 {
		return fmt.Errorf("disk is %q, but must be a size of at least 64MiB", f.Disk)
	}
	for _, text := range f.Allow {
		addr, err := netip.ParseAddrPort(text)
		if err != nil {
			return fmt.Errorf("allow has %q; use IP:PORT, such as 10.0.0.5:443", text)
		}
		s.allow = append(s.allow, addr)
	}
	return nil
}

func (s *Settings) setEnv(value string, names ...string) {
	for _, name := range names {
		if value != "" {
			s.Env = append(s.Env, node.Env{Name: name, Value: value})
		}
	}
}

func (s *Settings) setCA(file string) error {
	system, _ := os.ReadFile(systemBundle) // a host need not have public roots
	s.files[bundleName] = string(system) + "\n"
	if file == "" {
		return nil
	}
	text, err := os.ReadFile(file)
	if err != nil {
		return fmt.Errorf("ca_file: %w", err)
	}
	if !x509.NewCertPool().AppendCertsFromPEM(text) {
		return fmt.Errorf("ca_file %s has no PEM certificate", file)
	}
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == "CERTIFICATE" { // tenants read the bundle, so never copy a key
			s.files[bundleName] += string(pem.EncodeToMemory(block))
		}
	}
	bundle := path.Join(node.InsideDir, bundleName)
	s.setEnv(bundle, "SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "PIP_CERT", "CURL_CA_BUNDLE", "GIT_SSL_CAINFO", "NODE_EXTRA_CA_CERTS")
	s.files[aptName] += fmt.Sprintf("Acquire::https::CaInfo %q;\n", bundle)
	return nil
}

func (s *Settings) setMirrors(f settingsFile) error {
	for _, mirror := range []string{f.PipIndex, f.NPMRegistry, f.CondaChannel, f.GoProxy, f.AptProxy, f.AptMirror} {
		if mirror == "" {
			continue
		}
		u, err := url.Parse(mirror)
		if err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" || strings.ContainsAny(mirror, " \"'$\\") {
			return fmt.Errorf("mirror %q must be a percent-encoded http or https URL", mirror)
		}
		if mirror == f.AptMirror && u.User != nil {
			return errors.New("apt_mirror becomes part of images, so it must have no user name or password")
		}
		if mirror == f.PipIndex && u.Scheme == "http" {
			s.setEnv(u.Host, "PIP_TRUSTED_HOST")
		}
	}
	s.AptMirror = f.AptMirror
	s.setEnv(f.PipIndex, "PIP_INDEX_URL", "UV_DEFAULT_INDEX")
	s.setEnv(f.NPMRegistry, "NPM_CONFIG_REGISTRY")
	s.setEnv(f.CondaChannel, "CONDA_CHANNELS")
	s.setEnv(f.GoProxy, "GOPROXY")
	if f.AptProxy != "" {
		s.files[aptName] += fmt.Sprintf("Acquire::http::Proxy %q;\n", f.AptProxy)
	}
	if s.files[aptName] != "" {
		s.setEnv(path.Join(node.InsideDir, aptName), "APT_CONFIG")
	}
	return nil
}

// WriteFiles puts the files that Env refers to into the directory that sandboxes
// see as node.InsideDir.
func (s *Settings) WriteFiles(dir string) error {
	if len(s.Env) == 0 {
		return nil
	}
	for name, text := range s.files {
		name = filepath.Join(dir, name)
		if err := errors.Join(atomicfile.Write(name, []byte(text)), os.Chmod(name, 0o644)); err != nil {
			return err
		}
	}
	return nil
}

// FirewallExceptions returns the allowed addresses to which a sandbox has a route.
func (s *Settings) FirewallExceptions() []netip.AddrPort {
	return slices.DeleteFunc(slices.Clone(s.allow), func(a netip.AddrPort) bool { return a.Addr().IsLoopback() || !a.Addr().Is4() })
}

// Transport returns an unrestricted HTTP transport that trusts the operator's CA.
func (s *Settings) Transport() *http.Transport {
	roots, err := x509.SystemCertPool()
	if err != nil {
		roots = x509.NewCertPool()
	}
	roots.AppendCertsFromPEM([]byte(s.files[bundleName]))
	t := http.DefaultTransport.(*http.Transport).Clone()
	t.TLSClientConfig, t.ResponseHeaderTimeout = &tls.Config{RootCAs: roots}, time.Minute
	return t
}

// Allowed returns all local and private addresses that the operator has opened.
func (s *Settings) Allowed() []netip.AddrPort { return slices.Clone(s.allow) }

// CABundle returns the host's and the operator's root certificates as PEM.
func (s *Settings) CABundle() string { return s.files[bundleName] }
