//! Parses the settings of external services: S3 buckets, backups and message brokers.

use crate::app::backup::{BackupSettings, Destination};
use crate::replication::access::UNDECLARED_REGION;
use crate::tiers::cold::bucket::{BucketCredentials, BucketSettings, HAS_S3};
use crate::tiers::fanout::Fanout;
use cryptorun_core::types::region::RegionName;
use cryptorun_fanout::{
    BrokerTarget, ClientCertificate, HAS_KAFKA, HAS_NATS, KafkaSettings, NatsLogin, NatsSettings,
};
use cryptorun_platform::dial::Endpoint;
use cryptorun_platform::settings::{InvalidValue, Reader, parse_address};
use std::path::Path;
use std::str::FromStr;

/// The largest number of stream replicas that NATS JetStream supports.
const MAX_NATS_REPLICAS: u32 = 5;

/// Reports that `key` requires a Cargo feature, of the same name, that this build lacks.
fn report_missing_feature(r: &Reader, key: &str) {
    r.problem(key, format!("needs a program that was built with `--features {key}`"), "");
}

pub(super) fn bucket(
    cold: &Reader,
    s3: &Reader,
    base: &Path,
    own: Option<&RegionName>,
) -> Option<BucketSettings> {
    if !HAS_S3 {
        report_missing_feature(cold, "s3");
    }
    let bucket = s3.string("bucket").example("example-history").check(|name| {
        let fits = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '-' | '.');
        let fits = (3..=63).contains(&name.len()) && name.chars().all(fits);
        (!fits).then(|| "must have 3 to 63 lowercase letters, digits, - and dots".to_owned())
    });
    let prefix = s3.string("prefix").example("prod/us-east-1").check(|prefix| {
        let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | '=');
        let fits = |part: &str| !part.is_empty() && part.chars().all(fits);
        (!prefix.split('/').all(fits))
            .then(|| "may have letters, digits, -, _, = and dots, and / between them".to_owned())
    });
    let endpoint = s3.string("endpoint").example("https://s3.us-east-1.example").check(|url| {
        let is_web = url.starts_with("http://") || url.starts_with("https://");
        (!is_web || Endpoint::of(url).is_err())
            .then(|| "must begin with http:// or https://".to_owned())
    });
    let region = s3.string("region").example("us-east-1").optional();
    let (endpoint, ca) = (endpoint.optional(), s3.path("ca").example("s3-ca.pem").optional());
    let credentials = match s3.path("credentials").example("s3-keys").optional() {
        None => BucketCredentials::Environment,
        Some(word) if word == Path::new("instance") => BucketCredentials::Instance,
        Some(path) => BucketCredentials::File(base.join(path)),
    };
    let kms_key = s3.string("kms_key").example("alias/history").optional();
    Some(BucketSettings {
        bucket: bucket.required()?,
        prefix: prefix.default(String::new()),
        is_region_declared: region.is_some(),
        region: region.or_else(|| own.map(ToString::to_string))?,
        endpoint,
        ca: ca.map(|path| base.join(path)),
        credentials,
        kms_key,
        worker_region: own?.clone(),
    })
}

pub(super) fn backup(r: &Reader, base: &Path, own: Option<&RegionName>) -> BackupSettings {
    let folder = r.path("folder").example("/mnt/backup").optional().map(|it| base.join(it));
    let bucket = r.optional_map("s3").and_then(|s3| bucket(r, &s3, base, own));
    if folder.is_some() && bucket.is_some() {
        r.problem("folder", "cannot be combined with `s3`", "");
    }
    let keep = r.count("keep").example("7");
    let keep = keep.check(|it| (*it == 0).then(|| "must be at least 1".to_owned()));
    let folder_region = r.string("region").example("us-east-1").optional().map(RegionName::from);
    if folder_region.is_some() && bucket.is_some() {
        r.problem("region", "applies only to `folder`; a bucket has `s3.region`", "");
    }
    BackupSettings {
        folder_region,
        destination: folder.map(Destination::Folder).or(bucket.map(Destination::Bucket)),
        keep: usize::try_from(keep.default(7)).unwrap_or(usize::MAX),
    }
}

pub(super) fn fanout(r: &Reader, base: &Path) -> Vec<Fanout> {
    let to = |key: &str, is_built_in: bool, read: fn(&Reader, &Path) -> Option<BrokerTarget>| {
        if !r.has(key) {
            return None;
        }
        if !is_built_in {
            report_missing_feature(r, key);
        }
        let broker = r.map(key);
        let region = broker.string("region").example("us-east-1").optional().map(RegionName::from);
        let to = read(&broker, base);
        Some(Fanout { broker: to?, region: region.unwrap_or(UNDECLARED_REGION.into()) })
    };
    [to("nats", HAS_NATS, nats), to("kafka", HAS_KAFKA, kafka)].into_iter().flatten().collect()
}

/// Returns the problem with a topic name, if any. Spaces and wildcards are not allowed.
fn topic_name_problem(text: &str) -> Option<String> {
    let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    let fits = text.split('.').all(|part| !part.is_empty() && part.chars().all(fits));
    (!fits).then(|| "may have letters, digits, - and _, and dots between them".to_owned())
}

fn nats(nats: &Reader, base: &Path) -> Option<BrokerTarget> {
    let url = nats.string("url").example("tls://nats.us-east-1.example:4222");
    let url = url.check(|url| match url.split_once("://") {
        Some(("nats" | "tls", to)) if to.contains('@') => {
            Some("must not contain a login: use `credentials`, `token` or `password`".to_owned())
        }
        Some(("nats" | "tls", _)) => None,
        _ => Some("must begin with nats:// or tls://".to_owned()),
    });
    let stream = nats.string("stream").example("cryptorun").check(|name| {
        topic_name_problem(name).or(name.contains('.').then(|| "must not have a dot".to_owned()))
    });
    let subject =
        nats.string("subject").example("cryptorun.trades").check(|it| topic_name_problem(it));
    let path = |key: &str, example: &str| {
        nats.path(key).example(example).optional().map(|path| base.join(path))
    };
    let replicas = nats.count("replicas").example("3").check(|count| {
        (!(1..=MAX_NATS_REPLICAS).contains(count))
            .then(|| format!("must be 1 to {MAX_NATS_REPLICAS}"))
    });
    let max_bytes = nats.size("max_bytes").example("10GiB");
    let max_bytes = max_bytes.check(|bytes| (*bytes == 0).then(|| "must be above 0".to_owned()));
    for (key, partner) in
        [("user", "password"), ("password", "user"), ("cert", "key"), ("key", "cert")]
    {
        if nats.has(key) && !nats.has(partner) {
            nats.problem(key, format!("needs `{partner}` as well"), "");
        }
    }
    let user = nats.string("user").example("cryptorun").optional();
    let password = user.zip(path("password", "nats-password"));
    let logins = [
        path("credentials", "nats.creds").map(NatsLogin::Credentials),
        path("token", "nats-token").map(NatsLogin::Token),
        password.map(|(user, file)| NatsLogin::Password { user, file }),
    ];
    let mut logins = logins.into_iter().flatten();
    let login = logins.next();
    if logins.next().is_some() {
        let key = if nats.has("token") { "token" } else { "password" };
        nats.problem(key, "only one of `credentials`, `token` and `password` may be set", "");
    }
    let certificate = path("cert", "nats-client.pem").zip(path("key", "nats-client.key"));
    Some(BrokerTarget::Nats(NatsSettings {
        replicas: replicas.default(1) as usize,
        max_bytes: max_bytes.optional(),
        login,
        client_certificate: certificate.map(|(cert, key)| ClientCertificate { cert, key }),
        ca: path("ca", "nats-ca.pem"),
        stream: stream.default("cryptorun".to_owned()),
        subject: subject.default("cryptorun.trades".to_owned()),
        url: url.required()?,
    }))
}

fn kafka(kafka: &Reader, base: &Path) -> Option<BrokerTarget> {
    let brokers: Vec<HostPort> = kafka.parsed_list("brokers");
    if brokers.is_empty() {
        kafka.problem("brokers", "names no broker", "[kafka.us-east-1.example:9093]");
    }
    let topic =
        kafka.string("topic").example("cryptorun.trades").check(|it| topic_name_problem(it));
    let properties = kafka.path("properties").example("kafka.properties").optional();
    Some(BrokerTarget::Kafka(KafkaSettings {
        brokers: brokers.into_iter().map(|reached| reached.0).collect(),
        topic: topic.default("cryptorun.trades".to_owned()),
        properties: properties.map(|path| base.join(path)),
    }))
}

/// A validated `host:port` address in a settings list.
pub(super) struct HostPort(pub(super) String);

impl FromStr for HostPort {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        parse_address(text).map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_nats(keys: &str) -> Result<NatsSettings, String> {
        let reader = Reader::parse("worker.yaml", &format!("{{url: nats://n, {keys}}}")).unwrap();
        match reader.build(|r| nats(r, Path::new("/etc"))).map_err(|all| all.to_string())? {
            BrokerTarget::Nats(settings) => Ok(settings),
            BrokerTarget::Kafka(_) => unreachable!(),
        }
    }

    #[test]
    fn nats_takes_one_login_a_client_certificate_and_stream_limits() {
        let read = read_nats("user: w, password: p, cert: c, key: k, replicas: 3, max_bytes: 1MiB")
            .unwrap();
        let login = NatsLogin::Password { user: "w".into(), file: "/etc/p".into() };
        assert_eq!(read.login, Some(login));
        assert_eq!(read.client_certificate.unwrap().key, Path::new("/etc/k"));
        assert_eq!((read.replicas, read.max_bytes), (3, Some(1 << 20)));
        assert_eq!(read_nats("token: t").unwrap().login, Some(NatsLogin::Token("/etc/t".into())));
        for (keys, problem) in [
            ("user: w", "needs `password`"),
            ("key: k", "needs `cert`"),
            ("credentials: c, token: t", "only one of"),
            ("replicas: 6", "1 to 5"),
        ] {
            let error = read_nats(keys).unwrap_err();
            assert!(error.contains(problem), "{keys}: {error}");
        }
    }
}
