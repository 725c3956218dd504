//! Stored configuration: API-managed sources, and the history of tenants' sinks.

use std::collections::BTreeSet;

use async_trait::async_trait;
use dispatch_api::routes::TenantSink;

use super::{BULK_BATCH, Database, Statement, values};
use crate::store::backend::Sources;
use crate::store::model::{MadeSource, Result};

#[async_trait]
impl<D: Database> Sources for D {
    async fn sources(&self) -> Result<Vec<MadeSource>> {
        let sql = "SELECT tenant, name, spec FROM sources ORDER BY tenant, name";
        let rows = self.read(Statement::new(sql, Vec::new())).await?;
        let sources = rows.iter().map(|row| {
            let spec = serde_json::from_str(&row.get::<String>("spec")?);
            Ok(MadeSource {
                tenant: row.get("tenant")?,
                name: row.get("name")?,
                spec: spec.unwrap_or_default(),
            })
        });
        sources.collect()
    }

    async fn put_source(&self, source: MadeSource) -> Result<()> {
        let sql = "INSERT INTO sources(tenant, name, spec) VALUES($1, $2, $3)
                   ON CONFLICT(tenant, name) DO UPDATE SET spec = excluded.spec";
        let spec = serde_json::Value::Object(source.spec).to_string();
        let values = values![source.tenant, source.name, spec];
        self.write(Statement::new(sql, values)).await?;
        Ok(())
    }

    async fn delete_source(&self, source: &MadeSource) -> Result<()> {
        let sql = "DELETE FROM sources WHERE tenant = $1 AND name = $2";
        let values = values![&*source.tenant, &*source.name];
        self.write(Statement::new(sql, values)).await?;
        Ok(())
    }

    async fn record_tenant_sinks(
        &self,
        mut sinks: BTreeSet<TenantSink>,
    ) -> Result<BTreeSet<TenantSink>> {
        let sql = "SELECT tenant, sink FROM tenant_sinks";
        let mut recorded = BTreeSet::new();
        for row in self.read(Statement::new(sql, Vec::new())).await? {
            let tenant: String = row.get("tenant")?;
            recorded.insert(TenantSink::new(tenant, row.get::<String>("sink")?));
        }
        let new: Vec<_> = sinks.difference(&recorded).collect();
        for batch in new.chunks(BULK_BATCH) {
            let (mut rows, mut values) = (Vec::new(), Vec::new());
            for new in batch {
                values.extend(values![&*new.tenant, &*new.sink]);
                rows.push(format!("(${}, ${})", values.len() - 1, values.len()));
            }
            let rows = rows.join(", ");
            let sql = format!(
                "INSERT INTO tenant_sinks(tenant, sink) VALUES {rows} ON CONFLICT DO NOTHING"
            );
            self.write(Statement::new(sql, values)).await?;
        }
        sinks.append(&mut recorded);
        Ok(sinks)
    }
}
