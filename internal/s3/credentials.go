package s3

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"
	"gopkg.in/ini.v1"

	"agentdrive/internal/errs"
)

const (
	// rereadInterval is how long credentials without an expiry are used before their files are read again.
	rereadInterval = time.Second
	// issuerTimeout bounds a request for temporary credentials.
	issuerTimeout = 10 * time.Second
)

// provider finds the credentials of a service anew whenever they expire, so a change of the files needs no restart.
// Its errors are errs.Unavailable if the issuer of temporary credentials does not answer, and otherwise errs.Usage.
type provider struct {
	credentials.Expiry
	service Service
}

func (p *provider) Retrieve() (credentials.Value, error) { return p.RetrieveWithCredContext(nil) }

func (p *provider) RetrieveWithCredContext(*credentials.CredContext) (value credentials.Value, _ error) {
	source, err := p.choose()
	if err == nil {
		value, err = source.RetrieveWithCredContext(&credentials.CredContext{Client: &http.Client{Timeout: issuerTimeout}})
	}
	_, unreachable := errors.AsType[*url.Error](err)
	switch missing := err != nil || value.AccessKeyID == ""; {
	case unreachable:
		return value, errs.E("", errs.Unavailable, "cannot get S3 credentials", err)
	case missing && p.service.Profile != "":
		return value, errs.E("", errs.Usage, fmt.Sprintf("no S3 credentials in the profile %q", p.service.Profile), err).
			WithHint("put them in ~/.aws/credentials (for a service, in $AWS_SHARED_CREDENTIALS_FILE)")
	case missing:
		return value, errs.E("", errs.Usage, "no S3 credentials", err).
			WithHint("set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or put them in ~/.aws/credentials (for a service, in $AWS_SHARED_CREDENTIALS_FILE)")
	case value.Expiration.IsZero():
		p.SetExpiration(time.Now().Add(rereadInterval), 0)
	default:
		p.SetExpiration(value.Expiration, credentials.DefaultExpiryWindow)
	}
	return value, nil
}

// choose selects one source. A named profile never falls back to the variables, which may belong to another service.
func (p *provider) choose() (credentials.Provider, error) {
	isDefault, variables := p.service.Profile == "", new(credentials.EnvAWS)
	if value, _ := variables.RetrieveWithCredContext(nil); isDefault && value.AccessKeyID != "" {
		return variables, nil
	}
	name := cmp.Or(p.service.Profile, os.Getenv("AWS_PROFILE"), "default")
	settings, err := readProfile(name)
	switch {
	case err != nil:
		return nil, err
	case settings["aws_access_key_id"] != "" && settings["aws_secret_access_key"] != "":
		// minio-go would read these names only in lower case.
		return &credentials.Static{Value: credentials.Value{
			AccessKeyID: settings["aws_access_key_id"], SecretAccessKey: settings["aws_secret_access_key"],
			SessionToken: settings["aws_session_token"], SignerType: credentials.SignatureV4,
		}}, nil
	case settings["aws_access_key_id"] != "" || settings["credential_process"] != "" || settings["sso_role_name"] != "":
		return &credentials.FileAWSCredentials{Profile: name}, nil
	case settings["web_identity_token_file"] != "":
		return p.webIdentity(settings["web_identity_token_file"], settings["role_arn"]), nil
	case settings["role_arn"] != "":
		return nil, errors.New("role_arn works only with web_identity_token_file; use credential_process for other roles")
	case settings["credential_source"] != "":
		return hostRole(settings["credential_source"])
	case isDefault && os.Getenv("AWS_WEB_IDENTITY_TOKEN_FILE") != "":
		return p.webIdentity(os.Getenv("AWS_WEB_IDENTITY_TOKEN_FILE"), os.Getenv("AWS_ROLE_ARN")), nil
	}
	return new(credentials.Static), nil
}

// webIdentity sends the token to Amazon only for Amazon's S3. Other services, such as MinIO, issue credentials themselves.
func (p *provider) webIdentity(tokenFile, role string) credentials.Provider {
	issuer := p.service.Endpoint
	for _, domain := range []string{".amazonaws.com", ".amazonaws.com.cn"} {
		if strings.HasSuffix(p.service.Endpoint, domain) {
			issuer = "https://sts." + cmp.Or(p.service.Region, "us-east-1") + domain
		}
	}
	identity := &credentials.STSWebIdentity{STSEndpoint: cmp.Or(os.Getenv("AWS_ENDPOINT_URL_STS"), issuer), RoleARN: role}
	credentials.WithWebIdentityTokenFile(tokenFile)(identity)
	return identity
}

// hostRole is the only way to an instance's metadata service, and only a profile's credential_source leads here.
func hostRole(source string) (credentials.Provider, error) {
	switch {
	case source == "Ec2InstanceMetadata" && !strings.EqualFold(os.Getenv("AWS_EC2_METADATA_DISABLED"), "true"):
		return &credentials.IAM{Endpoint: strings.TrimSuffix(os.Getenv("AWS_EC2_METADATA_SERVICE_ENDPOINT"), "/")}, nil
	case source == "EcsContainer" && os.Getenv("AWS_CONTAINER_CREDENTIALS_FULL_URI")+os.Getenv("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") != "":
		return new(credentials.IAM), nil
	}
	return nil, fmt.Errorf("credential_source %q is unknown, disabled or not available on this host", source)
}

// readProfile returns the settings of a profile, or none if the files lack it. As in botocore, the case of a setting's name does not matter.
func readProfile(name string) (map[string]string, error) {
	settings := map[string]string{}
	for _, f := range []struct{ variable, base string }{{"AWS_CONFIG_FILE", "config"}, {"AWS_SHARED_CREDENTIALS_FILE", "credentials"}} {
		file := cmp.Or(os.Getenv(f.variable), os.Getenv("HOME")+"/.aws/"+f.base)
		text, err := os.ReadFile(file)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err != nil {
			return nil, errs.E("", errs.Usage, "", err)
		}
		parsed, err := ini.LoadSources(ini.LoadOptions{InsensitiveKeys: true}, text)
		if err != nil { // the parser's error quotes a line, which may be a secret
			return nil, errs.E("", errs.Usage, file+" has a line that is neither [SECTION] nor NAME = VALUE", nil)
		}
		maps.Copy(settings, parsed.Section(name).KeysHash())
		maps.Copy(settings, parsed.Section("profile "+name).KeysHash())
	}
	return settings, nil
}
