# How the blackbox exporter visits the site for Prometheus. A visit succeeds with a status of 2xx,
# and only if nginx presents site.pem, which must be valid for the site's name.
modules:
  site:
    prober: http
    timeout: 5s
    http:
      preferred_ip_protocol: ip4
      fail_if_not_ssl: true
      tls_config:
        ca_file: /etc/chatroom/site.pem
