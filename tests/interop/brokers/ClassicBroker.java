import java.io.File;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.activemq.broker.BrokerPlugin;
import org.apache.activemq.broker.BrokerPluginSupport;
import org.apache.activemq.broker.BrokerService;
import org.apache.activemq.broker.ConnectionContext;
import org.apache.activemq.broker.ProducerBrokerExchange;
import org.apache.activemq.broker.region.policy.PolicyEntry;
import org.apache.activemq.broker.region.policy.PolicyMap;
import org.apache.activemq.broker.region.policy.VMPendingQueueMessageStoragePolicy;
import org.apache.activemq.command.ActiveMQDestination;
import org.apache.activemq.command.ActiveMQQueue;
import org.apache.activemq.command.Message;
import org.apache.activemq.command.TransactionId;
import org.apache.activemq.security.AuthorizationPlugin;
import org.apache.activemq.security.DefaultAuthorizationMap;
import org.apache.activemq.security.SimpleAuthenticationPlugin;
import org.apache.activemq.store.kahadb.KahaDBPersistenceAdapter;

/**
 * Runs ActiveMQ Classic. Arguments: AMQP port, OpenWire port, data folder, and the capacity of the "full." queues in
 * messages. Without a capacity, the only special queues are the "blocked." ones, which block their senders when full.
 * The system property "recommended" makes the manual's five settings, and "scheduler" enables the scheduler alone. The
 * property "limitedPort" is that of a second AMQP connector, which limits a message to 10 MiB, as the sample
 * configuration of recent releases does.
 */
public class ClassicBroker {
    /** Allows everything except sending to "forbidden." queues and creating "missing." queues. */
    static class Permissions extends DefaultAuthorizationMap {
        private static Set<Object> denyPrefix(String prefix, ActiveMQDestination destination) {
            // Null means unrestricted.
            return destination.getPhysicalName().startsWith(prefix) ? Set.of() : null;
        }

        @Override
        public Set<Object> getAdminACLs(ActiveMQDestination destination) {
            return denyPrefix("missing.", destination);
        }

        @Override
        public Set<Object> getWriteACLs(ActiveMQDestination destination) {
            return denyPrefix("forbidden.", destination);
        }

        @Override
        public Set<Object> getReadACLs(ActiveMQDestination destination) {
            return null;
        }
    }

    /** Fails the first commit of a send to each "refusing." queue, as a failure of the store would. */
    static class Refusals extends BrokerPluginSupport {
        private final Set<String> seen = ConcurrentHashMap.newKeySet();
        private final Set<TransactionId> doomed = ConcurrentHashMap.newKeySet();

        @Override
        public void send(ProducerBrokerExchange exchange, Message message) throws Exception {
            String name = message.getDestination().getPhysicalName();
            if (message.isInTransaction() && name.startsWith("refusing.") && seen.add(name)) {
                doomed.add(message.getTransactionId());
            }
            super.send(exchange, message);
        }

        @Override
        public void commitTransaction(ConnectionContext context, TransactionId id, boolean onePhase) throws Exception {
            if (doomed.remove(id)) {
                rollbackTransaction(context, id);
                throw new IllegalStateException("the commit is refused");
            }
            super.commitTransaction(context, id, onePhase);
        }
    }

    public static void main(String[] arguments) throws Exception {
        BrokerService broker = new BrokerService();
        broker.setUseJmx(false);
        broker.setSchedulerSupport(Boolean.getBoolean("scheduler"));
        broker.setDataDirectoryFile(new File(arguments[2]));
        String amqp = "amqp://127.0.0.1:" + arguments[0];
        broker.setDestinationPolicy(new PolicyMap());
        broker.getDestinationPolicy().put(new ActiveMQQueue("blocked.>"), limitedTo(10));
        PolicyEntry browsed = new PolicyEntry();
        browsed.setMaxBrowsePageSize(500);
        broker.getDestinationPolicy().put(new ActiveMQQueue("browsed.>"), browsed);
        if (arguments.length > 3) {
            addSpecialQueues(broker, Long.parseLong(arguments[3]));
        }
        if (Boolean.getBoolean("recommended")) {
            broker.setSchedulerSupport(true);
            PolicyEntry policy = new PolicyEntry();
            policy.setStrictOrderDispatch(true);
            policy.setMaxPageSize(10_000);
            broker.getDestinationPolicy().setDefaultEntry(policy);
            amqp += "?transport.transformer=jms&transport.tcpNoDelay=true";
        }
        broker.addConnector(amqp);
        broker.addConnector("amqp://127.0.0.1:" + System.getProperty("limitedPort") + "?wireFormat.maxFrameSize=10485760");
        broker.addConnector("tcp://127.0.0.1:" + arguments[1]);
        broker.start();
        broker.waitUntilStarted();
        System.out.println("broker ready");
        broker.waitUntilStopped();
    }

    /**
     * Classic limits memory, not depth, and counts about 1 KiB for a small message. The default cursor would page to
     * disk instead of reaching the limit.
     */
    private static PolicyEntry limitedTo(long capacity) {
        PolicyEntry policy = new PolicyEntry();
        policy.setMemoryLimit(1024 * capacity);
        policy.setPendingQueuePolicy(new VMPendingQueueMessageStoragePolicy());
        return policy;
    }

    private static void addSpecialQueues(BrokerService broker, long capacity) throws Exception {
        // Advisories suspend a connection's flow control. It can stay off, and a full queue then accepts every send.
        broker.setAdvisorySupport(false);
        ((KahaDBPersistenceAdapter) broker.getPersistenceAdapter()).setJournalMaxFileLength(8 * 1024 * 1024);

        broker.getDestinationPolicy().put(new ActiveMQQueue("full.>"), limitedTo(capacity));
        broker.getSystemUsage().setSendFailIfNoSpace(true);

        SimpleAuthenticationPlugin authentication = new SimpleAuthenticationPlugin(List.of());
        authentication.setAnonymousAccessAllowed(true);
        broker.setPlugins(new BrokerPlugin[] {authentication, new AuthorizationPlugin(new Permissions()), new Refusals()});
    }
}
